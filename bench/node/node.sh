# shellcheck shell=sh disable=SC2034,SC2154 # it is a part of bench/run
# bench/run node: the links of custom nodes beside plain RPC, plain RPC beside Tarantool,
# examples/dynamo.lua beside lunode kv, and the cost of a link as a cluster grows. Sourced after cluster.sh.

launch_members() { # NAME COUNT COMMAND...: the members are NAME1, NAME2, …; $port_option gets a further port
  group=$1 size=$2 founders=
  shift 2
  for i in $(seq "$size"); do
    mkdir -p "$work/$group$i/data"
    free_port
    echo "127.0.0.1:$port" >"$work/$group$i/address"
    free_port
    echo "127.0.0.1:$port" >"$work/$group$i/peer"
    founders="$founders${founders:+,}n$i=127.0.0.1:$port"
    free_port
    echo "$port" >"$work/$group$i/port"
  done
  for i in $(seq "$size"); do
    launch "$group$i" "$lunode" "$@" --id "n$i" --data "$work/$group$i/data" --log-level warn \
      ${port_option:+"$port_option=$(cat "$work/$group$i/port")"} \
      --listen "$(address_of "$group$i")" --cluster-listen "$(cat "$work/$group$i/peer")" --cluster-init "$founders"
  done
}

ask() { # NAME WORDS...
  address=$(address_of "$1")
  shift
  timeout 300 redis-cli -h 127.0.0.1 -p "${address##*:}" "$@" 2>/dev/null
}

answers() { # EXPECTED NAME WORDS...
  expected=$1
  shift
  [ "$(ask "$@")" = "$expected" ]
}

start_links() { # NAME COUNT
  launch_members "$1" "$2" run bench/node/node_lunode.lua
  give_up=$(($(date +%s) + 60))
  for i in $(seq "$2"); do
    until answers "$2" "$1$i" connected; do
      alive "$(pid_of "$1$i")" || lost "$1$i"
      [ "$(date +%s)" -lt $give_up ] || return 1
      sleep 0.2
    done
  done
}

start_node() {
  case $1 in
    lunode)
      start_links links 2 || lost links
      start_rpc lunode
      launch_members dynamo 3 run examples/dynamo.lua
      await dynamo1 answers OK dynamo1 set key value
      ;;
    tarantool) start_rpc tarantool ;;
    kv)
      launch_members kv 3 kv
      await kv1 answers OK kv1 set key value
      for i in 1 2 3; do ! ask "kv$i" info replication | grep -q '^role:master' || kv_leader=kv$i; done
      ;;
  esac
  name=$1
}

runs() { case " $running " in *" $1 "*) ;; *) false ;; esac }

cpu_of_group() { # NAME
  total=0
  for file in "$work/$1"[0-9]*/pid; do total=$((total + $("$build/bench/cpu_time" "$(cat "$file")"))); done
  echo "$total"
}

load_links() { ask "$@" | grep -E '^[0-9]+ [0-9]+ [0-9]+$' | tr ' ' '\t' | grep .; } # NAME KIND DEPTH COUNT

load_keys() { # NAME TEST COUNT [OPTIONS OF REDIS-BENCHMARK...]
  address=$(address_of "$1") log=$work/$1/log load_test=$2 load_count=$3
  shift 3
  timeout 300 redis-benchmark -h 127.0.0.1 -p "${address##*:}" -t "$load_test" -n "$load_count" -c 50 -r 10000 -d 64 \
    --csv "$@" 2>>"$log" |
    awk -F'","' 'NR == 2 { printf "%s\t%s\t%s\n", $2, $5 * 1000, $7 * 1000; ok = 1 } END { exit !ok }'
}

measure_group() { # WORKLOAD SERVER GROUP COUNT LOAD...
  workload=$1 server=$2 group=$3 operations=$4
  shift 4
  before=$(cpu_of_group "$group")
  fields=$("$@") || lost "$group"
  record "$workload" "$server" "$operations" "$(($(cpu_of_group "$group") - before))	$fields"
}

compare_links() {
  for depth in 1 50; do
    count=$((depth == 1 ? requests / 4 + 1 : (requests / 50 + 1) * 50)) title="call, $depth in flight"
    ! runs lunode || measure_group "$title" lunode links $count load_links links1 call $depth $count
    ! runs lunode || measure_group "$title" rpc links $count load_links links1 rpc $depth $count
  done
  count=$((requests * 2))
  ! runs lunode || measure_group write lunode links $count load_links links1 write 1 $count
  for name in lunode tarantool; do
    runs $name || continue
    fields=$(measure_rpc $name 64 "$requests") || lost $name
    record "RPC server, 64 in flight" $name "$requests" "$fields"
  done
}

compare_dynamo() {
  count=$((requests / 4 + 1))
  for test in set get; do
    ! runs lunode || measure_group "dynamo.lua $test" lunode dynamo $count load_keys dynamo1 $test $count
    ! runs kv || measure_group "dynamo.lua $test" kv kv $count load_keys "$kv_leader" $test $count
  done
}

memory_of() { awk '/^RssAnon/ { print $2 }' "/proc/$(pid_of "$1")/status"; } # NAME -> KiB

# A link is one member's connection to another. Its cost is what a member needs beyond one of a pair: idle CPU time,
# RSS, which includes garbage, and the live Lua heap. The cost of a broadcast excludes the heartbeats meanwhile.
measure_size() { # MEMBERS
  start_links "size$1-" "$1" || return
  sleep 3
  memory=$(memory_of "size$1-$1") heap=$(ask "size$1-$1" heap) before=$(cpu_of_group "size$1-") began=$(date +%s%N)
  pair_memory=${pair_memory:-$memory} pair_heap=${pair_heap:-$heap}
  sleep 4
  idle=$(($(cpu_of_group "size$1-") - before)) elapsed=$(($(date +%s%N) - began))
  member_idle=$((idle * 1000000 / elapsed / $1)) # us/s
  pair_idle=${pair_idle:-$member_idle}
  count=$((requests * 10 / ($1 - 1) + 1)) before=$(cpu_of_group "size$1-") began=$(date +%s%N)
  load_links "size$1-1" broadcast 1 $count >/dev/null || return
  awk -v n="$1" -v idle="$idle" -v elapsed="$elapsed" -v busy=$(($(cpu_of_group "size$1-") - before)) \
    -v took=$(($(date +%s%N) - began)) -v heap=$((heap - pair_heap)) -v member="$member_idle" -v pair="$pair_idle" \
    -v count="$count" -v memory=$((memory - pair_memory)) 'BEGIN {
    busy -= idle / elapsed * took
    printf "%7d %24d %8s %24.2f %24s\n", n, member, (n > 2 ? sprintf("%.0f", (member - pair) / (n - 2)) : ""),
      busy / 1000 / count / (n - 1), (n > 2 ? sprintf("%.0f, %.1f", memory / (n - 2), heap / (n - 2)) : "") }'
}

# All links share this machine: the heartbeats of 100 members alone need more than half a core.
report_size() { # MEMBERS
  if ! measure_size "$1"; then
    tail -n 5 "$work/size$1-1/log" >&2
    printf '%7d   FAILED: the members did not stay connected; is the machine busy?\n' "$1"
  fi
  for file in "$work/size$1-"*/pid; do kill "$(cat "$file")"; done
  for file in "$work/size$1-"*/pid; do wait "$(cat "$file")" && rm "$file"; done
}

bench_node() {
  contenders="lunode tarantool kv"
  start_all start_node
  for rep in $(seq "$reps"); do
    compare_links
    compare_dynamo
  done
  runs lunode || return 0
  {
    printf '%7s %24s %8s %24s %24s\n' members "idle, CPU us/s: a member" "a link" "broadcast, CPU us/value" \
      "KiB a link: RSS, heap"
    for members in 2 $member_list; do report_size "$members"; done
  } >"$work/notes"
}
