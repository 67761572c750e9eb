# shellcheck shell=sh disable=SC2034,SC2154 # it is a part of bench/run
# What bench/run tls does: an echo server with TLS beside one that is OpenSSL and epoll and nothing else. Blocks of 64 KiB
# over one connection. Sourced.

start_tls() {
  [ -e "$work/tls.pem" ] || openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bench \
    -keyout "$work/tls.pem" -out "$work/cert.pem" 2>"$work/$1/log" || lost "$1"
  [ ! -e "$work/cert.pem" ] || { cat "$work/cert.pem" >>"$work/tls.pem" && rm "$work/cert.pem"; }
  case $1 in
    lunode) launch "$1" "$lunode" run bench/tcp/tls_server.lua "$work/tls.pem" ;;
    openssl) launch "$1" "$build/bench/echo_openssl" "$work/tls.pem" ;;
  esac
  await "$1" grep -q '^listening on ' "$work/$1/log"
  sed -n 's/^listening on //p' "$work/$1/log" >"$work/$1/address"
}

measure_tls() { # NAME BLOCKS -> the fields of record, without latencies
  pid=$(pid_of "$1")
  before=$("$build/bench/cpu_time" "$pid")
  seconds=$("$lunode" run bench/tcp/tls_load.lua "$(address_of "$1")" "$2" 2>>"$work/$1/log")
  after=$("$build/bench/cpu_time" "$pid")
  awk -v cpu=$((after - before)) -v count="$2" -v seconds="$seconds" \
    'BEGIN { printf "%s\t%s\t0\t0\n", cpu, count / seconds }'
}

bench_tls() {
  contenders="lunode openssl"
  start_all start_tls
  for rep in $(seq "$reps"); do
    for name in $running; do
      count=$((requests / 20))
      fields=$(measure_tls "$name" "$count") || lost "$name"
      record "blocks of 64 KiB" "$name" "$count" "$fields"
    done
  done
}
