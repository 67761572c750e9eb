# shellcheck shell=sh disable=SC2034,SC2154 # it is a part of bench/run
# What bench/run http does: a hello route and a JSON echo beside nginx with its Lua module, through wrk; and the memory
# of idle WebSockets. Sourced.

http_document='{"id":1234,"name":"Ada Lovelace","active":true,"score":98.5,"tags":["math","engines"],"address":{"city":"London","zip":"W1"}}'
idle_sockets=10000

start_http() {
  free_port
  echo "127.0.0.1:$port" >"$work/$1/address"
  case $1 in
    lunode) launch "$1" "$lunode" run bench/http_lunode.lua "127.0.0.1:$port" ;;
    nginx)
      sed "s|@ROOT@|$PWD|; s|@ADDRESS@|127.0.0.1:$port|" bench/http_nginx.conf >"$work/$1/data/nginx.conf"
      launch "$1" "$(PATH=$PATH:/usr/sbin command -v nginx)" -p "$work/$1/data" -c nginx.conf -e stderr
      ;;
  esac
  await "$1" curl -sf -o /dev/null "http://127.0.0.1:$port/hello"
  curl -sf -d "$http_document" "http://127.0.0.1:$port/echo" | grep -q '"city":"London"' || lost "$1"
}

measure_http() { # NAME ROUTE -> requests, then as measure_echo
  body=$http_document
  {
    [ "$2" = hello ] || echo "wrk.method, wrk.body, wrk.headers['Content-Type'] = 'POST', '$body', 'application/json'"
    cat <<'END'
function done(run, latency)
  local e = run.errors
  print("result", e.connect + e.read + e.write + e.status + e.timeout, run.requests, run.requests / run.duration * 1e6,
    latency:percentile(50), latency:percentile(99))
end
END
  } >"$work/wrk.lua"
  before=$("$build/bench/cpu_time" "$(pid_of "$1")")
  wrk -t 1 -c 50 -d 2 -s "$work/wrk.lua" "http://$(address_of "$1")/$2" >"$work/wrk.out" 2>>"$work/$1/log"
  after=$("$build/bench/cpu_time" "$(pid_of "$1")")
  awk -v cpu=$((after - before)) '
    $1 == "result" && $2 == 0 && $3 > 0 { printf "%s %s\t%s\t%s\t%s\n", $3, cpu, $4, $5, $6; ok = 1 }
    END { exit !ok }' "$work/wrk.out"
}

measure_idle_sockets() { # in a new server, whose heap has no free space from the other measurements
  # shellcheck disable=SC3045 # dash and bash have it
  ulimit -n $((idle_sockets + 1000)) || die "$idle_sockets WebSockets need a higher limit of open files (ulimit -n)"
  free_port
  mkdir "$work/sockets"
  launch sockets "$lunode" run bench/http_lunode.lua "127.0.0.1:$port"
  await sockets curl -sf -o /dev/null "http://127.0.0.1:$port/hello"
  "$lunode" run bench/http_sockets.lua "127.0.0.1:$port" "$(pid_of sockets)" $idle_sockets >>"$work/notes" ||
    lost sockets
}

bench_http() {
  { command -v wrk && command -v curl; } >/dev/null || die "wrk or curl is missing (apt-get install wrk curl)"
  contenders="lunode nginx"
  start_all start_http
  for rep in $(seq "$reps"); do
    for route in hello echo; do
      for name in $running; do
        fields=$(measure_http "$name" "$route") || lost "$name"
        record "$route" "$name" "${fields%% *}" "${fields#* }"
      done
    done
  done
  case $running in *lunode*) measure_idle_sockets ;; esac
}
