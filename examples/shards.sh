#!/bin/sh
# Slot migration and failover in a sharded store of three groups: slots move while a client writes, and the leader of
# the first group is killed. No acknowledged write is lost. The script needs etcd, stops everything that it starts, and
# leaves no files.
#
#   sh examples/shards.sh                 with build/release/bin/lunode, or the lunode on PATH
#   LUNODE=/path/to/lunode PORT=7000 sh examples/shards.sh      with another binary, on ports from 7001
#
# See docs/guide/cluster.md and docs/guide/groups.md.
set -eu

here=$(CDPATH='' cd -- "$(dirname -- "$0")/.." && pwd)
if [ -z "${LUNODE:-}" ]; then
	LUNODE=$here/build/release/bin/lunode
	[ -x "$LUNODE" ] || LUNODE=lunode
fi
port=${PORT:-7400}
dir=$(mktemp -d)
export LUNODE_NODE="127.0.0.1:$((port + 4)),127.0.0.1:$((port + 5))"

"$LUNODE" up --groups 3 --data "$dir/cluster" --listen "127.0.0.1:$((port + 1))" >"$dir/ready" 2>"$dir/log" &
up=$!
trap 'kill $up 2>/dev/null || true; wait $up || true; rm -rf "$dir"' EXIT
trap 'exit 130' INT TERM
until [ -s "$dir/ready" ]; do # it prints its addresses when the store is ready
	kill -0 $up 2>/dev/null || { tail -n 1 "$dir/log" >&2 && exit 1; }
	sleep 0.1
done

client() {
	n=$1
	shift
	redis-cli -e -p "$((port + n))" "$@"
}

# Retries a command for half a minute.
until_ok() {
	for _ in $(seq 150); do
		if "$@" >/dev/null 2>&1; then return; fi
		sleep 0.2
	done
	"$@"
}

echo "== three groups of three; the first one gets more than its share of the slots"
until_ok client 1 set greeting 'hello from any node'
"$LUNODE" cluster move 10000-11999 g1 --yes
"$LUNODE" cluster groups || true # an election may be in progress on a busy machine
client 9 get greeting

echo "== a client counts, through a node of the second group, while slots migrate"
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
kill -9 "$(cat "$dir/cluster/$leader.pid")"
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
