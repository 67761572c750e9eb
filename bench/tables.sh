# shellcheck shell=sh disable=SC2034,SC2154 # it is a part of bench/run
# What bench/run tables does: inserts into a table with two indexes, and looks records up by the unique one, beside a
# Tarantool space with the same indexes. Both sync each write before its reply. Sourced after service.sh.
# The contender `uncached` is lunode with its default cache.

start_tables() { # NAME
  give_ports "$1"
  case $1 in
    tarantool) launch "$1" tarantool bench/tables_tarantool.lua "$(address_of "$1")" "$work/$1/data" ;;
    *)
      cache=384mb # room for a million records, which Tarantool keeps in memory
      [ "$1" != uncached ] || cache=64mb
      launch "$1" "$lunode" run bench/tables_lunode.lua --data "$work/$1/data" --log-level warn --cache $cache \
        --listen "$(address_of "$1")"
      ;;
  esac
  await "$1" grep -q 'listen.* on ' "$work/$1/log"
  "$build/bench/cpu_time" "$(pid_of "$1")" >"$work/$1/started"
}

# The servers take turns. The result includes their background work between the turns, such as compaction.
fill_tables() {
  rep=1 step=$((rows / 10 + 1))
  for first in $(seq 0 $step $((rows - 1))); do
    for name in $running; do
      measure_service "$name" ins 4 64 $((first + step < rows ? step : rows - first)) "$first" >"$work/$name/last" ||
        lost "$name"
    done
  done
  sleep 5
  for name in $running; do
    cpu=$(($("$build/bench/cpu_time" "$(pid_of "$name")") - $(cat "$work/$name/started")))
    record "insert all, 4 x 64" "$name" "$rows" "$(printf '%s\t%s' "$cpu" "$(cut -f 2- "$work/$name/last")")"
  done
}

bench_tables() {
  contenders="lunode tarantool uncached" rows=${rows:-1000000}
  start_all start_tables
  fill_tables
  few=$((requests / 10 + 1))
  for rep in $(seq "$reps"); do
    for shape in "insert ins 16 1 $few" "lookup fnd 16 1 $few" "lookup fnd 4 64 $requests"; do
      for name in $running; do
        # shellcheck disable=SC2086 # five words
        set -- $shape
        fields=$(measure_service "$name" "$2" "$3" "$4" "$5" "$rows") || lost "$name"
        record "$1, $3 x $4" "$name" "$5" "$fields"
      done
      [ "$2" != ins ] || rows=$((rows + few))
    done
  done
}
