# shellcheck shell=sh disable=SC2034,SC2154 # it is a part of bench/run
# What bench/run watch does: the server's CPU time to deliver a change to one of 1,000 watchers, for examples/flags.lua
# and for one member of etcd; and the memory of 10,000 idle watchers. Each watcher has its own connection, and each
# measurement has a new server. Sourced.

watch_clients=1000 watch_changes=100 idle_watchers=10000

await_line() { # WORD: until the clients have printed it, at most 5 min
  tries=3000
  until grep -qx "$1" "$work/clients/log"; do
    tries=$((tries - 1))
    { [ $tries -gt 0 ] && alive "$(pid_of clients)"; } || lost clients
    sleep 0.1
  done
}

start_watched() { # rpc|sse|etcd
  rm -rf "$work/server" "$work/clients"
  mkdir "$work/server" "$work/clients"
  free_port
  other=127.0.0.1:$port
  free_port
  web=127.0.0.1:$port
  if [ "$1" = etcd ]; then
    launch server etcd --data-dir "$work/server/data" --log-level error --listen-client-urls "http://$web" \
      --advertise-client-urls "http://$web" --listen-peer-urls "http://$other" \
      --initial-advertise-peer-urls "http://$other" --initial-cluster "default=http://$other"
    await server curl -sf -o /dev/null "http://$web/health"
  else
    launch server "$lunode" run examples/flags.lua --data "$work/server/data" --listen "$other" --http-listen "$web"
    await server curl -sf -o /dev/null "http://$web/"
  fi
}

start_watchers() { # rpc|sse|etcd COUNT
  case $1 in
    etcd) launch clients node bench/service/watch_etcd.js "$web" "$2" $watch_changes ;;
    *) launch clients "$lunode" run bench/service/watch_load.lua "$1" "$other" "$web" "$2" $watch_changes ;;
  esac
  await_line ready
}

stop_watched() {
  for name in clients server; do
    stop "$(pid_of $name)" 2>/dev/null
    rm "$work/$name/pid"
  done
}

measure_delivery() { # rpc|sse|etcd: appends the CPU nanoseconds to $work/KIND
  start_watched "$1"
  start_watchers "$1" $watch_clients
  before=$("$build/bench/cpu_time" "$(pid_of server)")
  case $1 in
    etcd) curl -sf "http://$web/v3/kv/put" -d "{\"key\": \"$(printf flag/dark_mode | base64)\"}" ;;
    *) curl -sf "http://$web/set" -d '["dark_mode", 50]' ;;
  esac >/dev/null || lost server
  await_line "done"
  echo $(($("$build/bench/cpu_time" "$(pid_of server)") - before)) >>"$work/$1"
  stop_watched
}

resident_kib() { awk '$1 == "VmRSS:" { print $2 }' "/proc/$(pid_of server)/status"; }

measure_idle_watchers() { # rpc|sse
  start_watched "$1"
  before=$(resident_kib)
  start_watchers "$1" $idle_watchers
  sleep 1 # the last requests are on their way
  awk -v kib=$(($(resident_kib) - before)) -v count=$idle_watchers -v kind="$1" 'BEGIN {
    printf "%d idle watchers, %s: %.1f KiB of resident memory each (target: at most 10)\n", count, kind, kib / count }'
  stop_watched
}

bench_watch() {
  { command -v etcd && command -v node && command -v curl; } >/dev/null ||
    die "etcd, Node.js or curl is missing (apt-get install etcd-server nodejs curl)"
  # shellcheck disable=SC3045 # dash and bash have it
  ulimit -n $((idle_watchers + 1000)) || die "$idle_watchers watchers need a higher limit of open files (ulimit -n)"
  for rep in $(seq "$reps"); do
    for kind in etcd rpc sse; do
      say "$rep/$reps $kind"
      measure_delivery $kind
    done
  done
  echo "$watch_changes changes to $watch_clients watchers; server CPU for each delivery, median of $reps runs"
  for kind in etcd rpc sse; do
    echo "$kind $(sort -n "$work/$kind" | sed -n "$((reps / 2 + 1))p")"
  done | awk -v count=$((watch_changes * watch_clients)) '
    NR == 1 { etcd = $2; printf "etcd         %6.2f us\n", $2 / count / 1000; next }
    { printf "lunode, %s  %6.2f us  %.2f x etcd (target: at most 0.50)\n", $1, $2 / count / 1000, $2 / etcd }'
  measure_idle_watchers rpc
  measure_idle_watchers sse
}
