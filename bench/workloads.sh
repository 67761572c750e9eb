# shellcheck shell=sh disable=SC2034,SC2154 # it is a part of bench/run
# The kv benchmarks whose client is bench/kv_load.lua: multi, brpop, keys and cold. Sourced.

cpu_of() { # NAME -> CPU nanoseconds of the server, or of all its shards
  if [ -e "$work/$1/pid" ]; then "$build/bench/cpu_time" "$(pid_of "$1")"; else cpu_of_groups "$1"; fi
}

load_workload() { # NAME WORKLOAD OPERATIONS ARGUMENT -> ops/s, p50 us, p99 us
  timeout 600 "$lunode" run bench/kv_load.lua "$(address_of "$1")" "$2" "$3" "$4" 2>>"$work/$1/log"
}

compare_workload() { # TITLE WORKLOAD OPERATIONS ARGUMENT
  for name in $running; do
    before=$(cpu_of "$name")
    fields=$(load_workload "$name" "$2" "$3" "$4") || lost "$name"
    record "$1" "$name" "$3" "$(printf '%s\t%s' $(($(cpu_of "$name") - before)) "$fields")"
  done
}

start_empty() { # NAME
  free_port
  echo "127.0.0.1:$port" >"$work/$1/address"
  launch_server "$1"
}

# ---- multi: an operation is a transaction

bench_multi() {
  contenders="lunode redis-aof"
  start_all start_empty
  count=$(((requests / 1000 + 1) * 100))
  for rep in $(seq "$reps"); do
    for depth in 1 10; do
      compare_workload "sliding window, pipeline $depth" limiter "$count" "$depth"
      compare_workload "INCR + EXPIRE, pipeline $depth" counter "$count" "$depth"
      compare_workload "ten SETs, pipeline $depth" sets "$count" "$depth"
    done
  done
}

# ---- brpop: an operation is a job, pushed and popped. Clients connect to the first shard and are not cluster-aware.

start_brpop() { # NAME
  case $1 in
    redis-always) start_empty "$1" ;;
    *)
      start_groups "$1"
      cp "$work/${name}1/address" "$work/$name/address"
      ;;
  esac
}

bench_brpop() {
  contenders="lunode one alone redis-always" max_groups=3 shard_options="--cross-slot yes"
  start_all start_brpop
  count=$(((requests / 1000 + 1) * 10))
  for rep in $(seq "$reps"); do
    for depth in 1 10; do
      compare_workload "jobs pushed $depth at a time" brpop "$count" "$depth"
    done
  done
}
