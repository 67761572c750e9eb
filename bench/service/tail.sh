# shellcheck shell=sh disable=SC2034,SC2154 # it is a part of bench/run
# bench/run tail: the longest loop iteration and the memory of a service, while it is loaded and then serves random
# updates and reads. Memory is anonymous memory, without the engine's mapped files. Sourced.

start_tail() { # NAME
  give_ports "$1"
  launch "$1" env LD_PRELOAD="$build/bench/libiterations.so" "$lunode" run bench/service/tail_lunode.lua \
    --data "$work/$1/data" --log-level warn --listen "$(address_of "$1")"
  await "$1" grep -q 'listen.* on ' "$work/$1/log"
}

measure_tail() { # TITLE ROWS OPERATION CONNECTIONS DEPTH CALLS FIRST_OR_ROWS
  title=$1 stored=$2
  shift 2
  fields=$("$build/bench/service_load" "$(address_of lunode)" "$(pid_of lunode)" msgpack "$@") || lost lunode
  lines=$(wc -l <"$work/lunode/log")
  longest=$(awk -v from="$seen" -v to="$lines" \
    'NR > from && NR <= to && $1 == "iteration" && $2 > max { max = $2 } END { print max + 0 }' "$work/lunode/log")
  seen=$lines worst=$((longest > worst ? longest : worst))
  awk -v title="$title" -v rows="$stored" -v longest="$longest" -v p99="$(echo "$fields" | cut -f 4)" \
    '/^RssAnon/ { printf "%-8s %10d %14.1f %10.1f %11d\n", title, rows, longest / 1000, p99 / 1000, $2 / 1024 }' \
    "/proc/$(pid_of lunode)/status"
}

bench_tail() {
  contenders=lunode seen=0 worst=0 step=$(((${rows:-10000000} + 999) / 1000)) # calls of 100 rows in a tenth
  start_all start_tail
  printf '%-8s %10s %14s %10s %11s\n' phase rows "longest, ms" "p99, ms" "memory, MB"
  for part in $(seq 10); do
    measure_tail load $((part * step * 100)) ins 1 4 "$step" $(((part - 1) * step))
  done
  for rep in $(seq $((reps * 2))); do # a run's keys depend on its number of calls
    measure_tail update $((step * 1000)) upd 4 32 $((requests + rep)) $((step * 1000))
    measure_tail read $((step * 1000)) fnd 4 32 $((requests / 2 + rep)) $((step * 1000))
  done
  echo "the longest loop iteration took $((worst / 1000)).$((worst % 1000 / 100)) ms of CPU time"
}
