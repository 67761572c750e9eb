# shellcheck shell=sh disable=SC2034,SC2154 # it is a part of bench/run
# What bench/run tables does: inserts into a table with two indexes, and looks records up by the unique one, beside a
# Tarantool space with the same indexes. Both sync each write before its reply. Sourced after service.sh.
# lunode has its default cache. The contender `cached` has room for a million records, which Tarantool keeps in memory.

start_tables() { # NAME
  give_ports "$1"
  case $1 in
    tarantool) launch "$1" tarantool bench/tables_tarantool.lua "$(address_of "$1")" "$work/$1/data" ;;
    *)
      program=$lunode cache=''
      [ "$1" != other ] || program=$beside
      [ "$1" != cached ] || cache=384mb
      launch "$1" "$program" run bench/tables_lunode.lua --data "$work/$1/data" --log-level warn \
        ${cache:+--cache "$cache"} --listen "$(address_of "$1")"
      ;;
  esac
  await "$1" grep -q 'listen.* on ' "$work/$1/log"
  "$build/bench/cpu_time" "$(pid_of "$1")" >"$work/$1/started"
}

# The servers take turns. The result includes their background work between the turns, such as compaction.
fill_tables() { # RECORDS
  : >"$work/missing"
  start_all start_tables
  records=$1 step=$(($1 / 10 + 1))
  for first in $(seq 0 $step $((records - 1))); do
    for name in $running; do
      measure_service "$name" ins 4 64 $((first + step < records ? step : records - first)) "$first" \
        >"$work/$name/last" || lost "$name"
    done
  done
  sleep 5
  for name in $running; do
    cpu=$(($("$build/bench/cpu_time" "$(pid_of "$name")") - $(cat "$work/$name/started")))
    record "insert of $1, 4 x 64" "$name" "$1" "$(printf '%s\t%s' "$cpu" "$(cut -f 2- "$work/$name/last")")"
  done
}

# The first lookups after a bulk load trigger compactions, and fill the cache.
warm_tables() {
  for name in $running; do
    measure_service "$name" fnd 4 64 "$requests" "$records" >/dev/null || lost "$name"
  done
}

# The number of calls seeds the load generator, so each repetition adds one to get other keys.
compare_tables() { # WORKLOAD OPERATION CONNECTIONS DEPTH CALLS
  count=$(($5 + rep))
  for name in $running; do
    fields=$(measure_service "$name" "$2" "$3" "$4" "$count" "$records") || lost "$name"
    record "$1, $3 x $4" "$name" "$count" "$fields"
  done
  [ "$2" != ins ] || records=$((records + count))
}

has_case() { # NAME
  case ,$cases, in ,, | *,"$1",*) return 0 ;; esac
  return 1
}

bench_small_tables() {
  contenders="lunode tarantool${beside:+ other}"
  for rep in $(seq "$reps"); do
    fill_tables 100000
    if has_case lookup; then
      warm_tables
      compare_tables "lookup in 100000" fnd 4 64 "$requests"
    fi
    for name in $running; do
      stop "$(pid_of "$name")" 2>/dev/null
      rm -r "${work:?}/$name"
    done
  done
}

bench_large_tables() {
  contenders="lunode tarantool${beside:+ other} cached" rows=${rows:-1000000} rep=1
  fill_tables "$rows"
  warm_tables
  for rep in $(seq "$reps"); do
    if has_case large; then
      compare_tables "lookup in $rows" fnd 4 64 "$requests"
    fi
  done
  for rep in $(seq "$reps"); do # last, because its inserts cause background work
    if has_case unpipelined; then
      compare_tables "insert into $rows" ins 16 1 $((requests / 10))
      compare_tables "lookup in $rows" fnd 16 1 $((requests / 10))
    fi
  done
}

bench_tables() {
  for name in $(echo "$cases" | tr , ' '); do
    case $name in insert | lookup | large | unpipelined) ;; *) bad_usage "no case '$name'" ;; esac
  done
  if has_case insert || has_case lookup; then
    bench_small_tables
  fi
  if has_case large || has_case unpipelined; then
    bench_large_tables
  fi
}
