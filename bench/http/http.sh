# shellcheck shell=sh disable=SC2034,SC2154 # it is a part of bench/run
# What bench/run http does: it measures the memory of idle WebSockets. Sourced.

idle_sockets=10000

bench_http() {
  command -v curl >/dev/null || die "curl is missing (apt-get install curl)"
  # shellcheck disable=SC3045 # dash and bash have it
  ulimit -n $((idle_sockets + 1000)) || die "$idle_sockets WebSockets need a higher limit of open files (ulimit -n)"
  free_port
  mkdir "$work/sockets"
  launch sockets "$lunode" run bench/http/http_lunode.lua "127.0.0.1:$port"
  await sockets curl -sf -o /dev/null "http://127.0.0.1:$port/hello"
  "$lunode" run bench/http/http_sockets.lua "127.0.0.1:$port" "$(pid_of sockets)" $idle_sockets || lost sockets
}
