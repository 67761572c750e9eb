#!/bin/sh
# Failover in a cluster of three kv nodes: the leader is killed, another member takes over, and the data are still
# there. The script stops everything that it starts, and leaves no files.
#
#   sh examples/cluster.sh                 with build/release/bin/lunode, or the lunode on PATH
#   LUNODE=/path/to/lunode PORT=7000 sh examples/cluster.sh      with another binary, on ports from 7001
#
# See docs/guide/cluster.md.
set -eu

here=$(CDPATH='' cd -- "$(dirname -- "$0")/.." && pwd)
if [ -z "${LUNODE:-}" ]; then
	LUNODE=$here/build/release/bin/lunode
	[ -x "$LUNODE" ] || LUNODE=lunode
fi
port=${PORT:-7300}
dir=$(mktemp -d)
export LUNODE_NODE="127.0.0.1:$((port + 1)),127.0.0.1:$((port + 2)),127.0.0.1:$((port + 3))"

"$LUNODE" up --data "$dir/cluster" --listen "127.0.0.1:$((port + 1))" >"$dir/ready" 2>"$dir/log" &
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
	redis-cli -p "$((port + n))" "$@"
}

leader() {
	"$LUNODE" cluster status | sed -n 's/^\(n[123]\)  *leader .*/\1/p'
}

echo "== three nodes"
"$LUNODE" cluster wait
"$LUNODE" cluster status

echo "== any node accepts any command"
client 1 set greeting hello
client 2 append greeting ', world'
client 3 get greeting

old=$(leader)
echo "== kill -9 $old, which leads"
kill -9 "$(cat "$dir/cluster/$old.pid")"
survivor=$(((${old#n} % 3) + 1))
client "$survivor" append greeting '!' # waits for the next leader
client "$survivor" get greeting
new=$(leader)
echo "== $new leads now, and $old is down"
[ "$new" != "$old" ]
"$LUNODE" cluster status || true # exits with 1, because a member is down

echo "== $old comes back, and catches up"
kill -USR1 $up
"$LUNODE" cluster wait
client "${old#n}" get greeting
"$LUNODE" cluster status
