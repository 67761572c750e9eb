# shellcheck shell=sh disable=SC2034,SC2154 # it is a part of bench/run
# bench/run pipeline, protocol and idle: what users' handlers cost off the best path. Sourced after node.sh and raft.sh.

start_pipeline() {
  case $1 in
    lunode) launch_members lunode 3 run bench/node/handlers_lunode.lua --batch 128 ;;
    single) launch_members single 3 run bench/node/handlers_lunode.lua ;;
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

start_protocol() { # NAME
  script=examples/beanstalkd.lua
  [ "$1" != machine ] || script=bench/service/beanstalkd_machine.lua
  port_option=--port
  launch_members "$1" 3 run $script
  for member in "${1}1" "${1}2" "${1}3"; do
    await "$member" load_jobs "$member" 1 1 1 >/dev/null
  done
  if [ "$1" = crowded ]; then
    mkdir "$work/workers"
    # shellcheck disable=SC2046 # one word for each port
    launch workers "$lunode" run bench/service/beanstalkd_load.lua 1000 0 0 $(cat "$work/$1"?/port)
    await workers grep -q waiting "$work/workers/log"
  fi
  name=${member%3}
}

load_jobs() { # MEMBER OR CLUSTER, CLIENTS, DEPTH, JOBS
  # shellcheck disable=SC2046 # one word for each port
  timeout 300 "$lunode" run bench/service/beanstalkd_load.lua "$2" "$3" "$4" $(cat "$work/$1"*/port) 2>>"$work/${1%[1-3]}/log" | grep .
}

bench_protocol() {
  contenders="lunode machine crowded" jobs=$(((requests / 1000 + 1) * 50))
  start_all start_protocol
  for rep in $(seq "$reps"); do
    for cluster in $running; do
      measure_group "50 clients" "$cluster" "$cluster" $jobs load_jobs "$cluster" 50 1 $jobs
    done
    for cluster in $running; do
      count=$(((jobs / 500 + 1) * 50))
      measure_group "one pipeline of 50" "$cluster" "$cluster" $count load_jobs "$cluster" 1 50 $count
    done
  done
}

# Each kind of node gets 500 kB for one key from each of 200 clients, four times.
bench_idle() {
  launch_members custom 1 run bench/node/handlers_lunode.lua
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
