#!/bin/sh
# Three groups of key-value nodes on this machine are one store: etcd keeps the map of who has which slots. The first
# group has all; two others get their shares while a client writes, and the node that leads the first one is killed.
# Nothing that was acknowledged is lost. Ends all that it starts, and leaves nothing behind.
#
#   sh examples/shards.sh                 with build/release/bin/lunode, or the lunode in the PATH
#   LUNODE=/path/to/lunode PORT=7000 sh examples/shards.sh      with another one, on ports from 7001 on
#
# The same by hand, and what comes after it: docs/guide/groups.md.
set -eu

here=$(CDPATH='' cd -- "$(dirname -- "$0")/.." && pwd)
if [ -z "${LUNODE:-}" ]; then
	LUNODE=$here/build/release/bin/lunode
	[ -x "$LUNODE" ] || LUNODE=lunode
fi
port=${PORT:-7400}
dir=$(mktemp -d)
pids=

finish() {
	trap - EXIT INT TERM
	rm -f "$dir/load"
	for pid in $pids; do kill -9 "$pid" 2>/dev/null || true; done
	rm -rf "$dir"
}
trap finish EXIT
trap 'exit 130' INT TERM

# Node N has its clients at PORT+N, other groups' nodes and clients of Redis Cluster at PORT+20+N, its own group's at
# PORT+10+N. The first group has three nodes, so that it goes on without one of them; the others, to be short, have one.
etcd=http://127.0.0.1:$((port + 31))
head -c 32 /dev/urandom | base64 >"$dir/secret"
export LUNODE_NODE="127.0.0.1:$((port + 4)),127.0.0.1:$((port + 5))" LUNODE_CLUSTER_SECRET_FILE="$dir/secret"

start() { # GROUP N…
	group=$1
	shift
	members=
	for n in "$@"; do members=${members:+$members,}n$n=127.0.0.1:$((port + 10 + n)); done
	for n in "$@"; do
		"$LUNODE" kv --id "n$n" --listen "127.0.0.1:$((port + n))" --data "$dir/n$n" \
			--cluster-listen "127.0.0.1:$((port + 10 + n))" --cluster-init "$members" \
			--topology "$etcd" --cluster shop --group "$group" --redirect-port $((port + 20 + n)) \
			>"$dir/n$n.log" 2>&1 &
		pids="$pids $!"
		eval "pid_n$n=$!"
	done
	LUNODE_NODE=127.0.0.1:$((port + $1)) "$LUNODE" cluster wait --timeout 30
}

client() {
	n=$1
	shift
	redis-cli -e -p "$((port + n))" "$@"
}

# Waits until a command succeeds, for half a minute.
until_ok() {
	for _ in $(seq 150); do
		if "$@" >/dev/null 2>&1; then return; fi
		sleep 0.2
	done
	"$@"
}

echo "== etcd, and three groups: the first one has all slots"
etcd --data-dir "$dir/etcd" --listen-client-urls "$etcd" --advertise-client-urls "$etcd" \
	--listen-peer-urls "http://127.0.0.1:$((port + 32))" >"$dir/etcd.log" 2>&1 &
pids="$pids $!"
start g1 1 2 3
until_ok "$LUNODE" cluster add-group g1 --yes --node "127.0.0.1:$((port + 1))"
until_ok client 1 set greeting 'hello from any node'
start g2 4
start g3 5
until_ok "$LUNODE" cluster rebalance --dry-run
"$LUNODE" cluster groups || true # a member may still be starting
client 5 get greeting

echo "== a client counts, through a node of the second group, while slots move to the others"
touch "$dir/load"
( # lines are long, so that few of them wait in the pipe at the end
	n=0
	while [ -e "$dir/load" ]; do
		printf 'incr counter:%d%2000s\n' $((n % 100)) ''
		n=$((n + 1))
	done
) | client 4 >"$dir/replies" 2>&1 &
load=$!
"$LUNODE" cluster rebalance --yes

leader=$("$LUNODE" cluster groups | sed -n 's/^g1 .* \(n[123]\)  *[0-9].*/\1/p')
echo "== kill -9 $leader, which leads the first group"
eval "kill -9 \$pid_$leader"
until_ok client 5 set greeting 'hello without it'
until_ok awk '/^[0-9]/ { n++ } END { exit n <= 100 }' "$dir/replies" # also on a slow machine
rm "$dir/load"
wait "$load" || true

acknowledged=$(grep -c '^[0-9]' "$dir/replies")
# shellcheck disable=SC2046 # each key is a word
there=$(client 5 mget $(seq -f counter:%g 0 99) | awk '{ sum += $1 } END { print sum }')
echo "== $acknowledged additions were acknowledged, and $there are there"
[ "$there" -ge "$acknowledged" ]
"$LUNODE" cluster groups || true # it exits with 1, because a member is down
