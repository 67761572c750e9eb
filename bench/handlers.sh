# shellcheck shell=sh disable=SC2034,SC2154 # it is a part of bench/run
# bench/run pipeline, pause and idle: what users' handlers cost off the best path. Sourced after node.sh and raft.sh.

start_pipeline() {
  case $1 in
    lunode) launch_members lunode 3 run bench/handlers_lunode.lua --batch 128 ;;
    single) launch_members single 3 run bench/handlers_lunode.lua ;;
  esac
  name=$1
}

measure_pipeline() { # SERVER CLUSTER COUNT OPTIONS...
  runs "$2" || return 0
  server=$1 cluster=$2 count=$3
  shift 3
  await "${cluster}1" find_raft_leader "$cluster"
  measure_group SET "$server" "$cluster" "$count" load_keys "$raft_leader" set "$count" "$@"
}

bench_pipeline() {
  contenders="lunode single" writes=$(((requests / 500 + 1) * 50))
  start_all start_pipeline
  for rep in $(seq "$reps"); do
    measure_pipeline lunode lunode $writes -c 1 -P 50
    measure_pipeline single single $writes
    measure_pipeline serial single $(((writes / 2000 + 1) * 50)) -c 1 -P 50
  done
}

bench_pause() { "$lunode" run bench/pause.lua "${megabytes:-1024}"; }

# Each kind of node gets 500 kB for one key from each of 200 clients, four times.
bench_idle() {
  launch_members custom 1 run bench/handlers_lunode.lua
  free_port
  redis_address=127.0.0.1:$port
  launch_members service 1 run examples/cache.lua --redis-listen "$redis_address"
  echo "$redis_address" >"$work/service1/address"
  launch_members kv 1 kv
  for kind in custom1 service1 kv1; do
    await $kind stores $kind
    load_keys $kind set 800 -c 200 -r 1 -d 500000 >/dev/null || lost $kind
    memory_of $kind >"$work/$kind/burst"
  done
  sleep 15
  printf '%-8s %22s %20s\n' node "after the burst, MiB" "15 s later, MiB"
  for kind in custom1 service1 kv1; do
    printf '%-8s %22d %20d\n' "${kind%1}" $(($(cat "$work/$kind/burst") / 1024)) $(($(memory_of $kind) / 1024))
  done
}

stores() { ask "$1" SET key value | grep -qx 'OK\|1'; } # NAME
