# shellcheck shell=sh disable=SC2034,SC2154 # it is a part of bench/run
# What bench/run move starts: etcd, and two groups of three members. bench/cluster/move.lua has the load. Sourced.

start_member() { # GROUP MEMBER OPTION...
  group=$1 member=$2 redirect=$(cat "$work/$2/redirect")
  shift 2
  launch "$member" "$lunode" kv --id "$member" --listen "$(address_of "$member")" --data "$work/$member/data" \
    --cluster-listen "$(cat "$work/$member/peer")" --redirect-port "${redirect##*:}" \
    --topology "http://$(address_of etcd)" --group "$group" "$@"
}

start_group() { # GROUP
  members=
  for member in "$1-1" "$1-2" "$1-3"; do
    give_ports "$member"
    members=$members${members:+,}$member=$(cat "$work/$member/peer")
  done
  for member in "$1-1" "$1-2" "$1-3"; do
    start_member "$1" "$member" --cluster-init "$members" --log-level warn
  done
  "$lunode" cluster wait --node "$(address_of "$1-1")" >/dev/null || lost "$1"
}

run_phase() { # PHASE MEMBER
  # shellcheck disable=SC2046 # one argument for each process
  "$lunode" run bench/cluster/move.lua "$1" "$(address_of "$2")" "$(cat "$work/$2/redirect")" "$megabytes" \
    $(cat "$work"/g*/pid) || lost g
}

bench_move() {
  megabytes=${megabytes:-1000}
  command -v etcd >/dev/null || die "etcd is missing (apt-get install etcd-server)"
  give_ports etcd
  launch etcd etcd --data-dir "$work/etcd/data" --listen-peer-urls "http://$(cat "$work/etcd/peer")" \
    --listen-client-urls "http://$(address_of etcd)" --advertise-client-urls "http://$(address_of etcd)"
  start_group g1
  start_group g2
  "$lunode" cluster add-group g1 --yes --node "$(address_of g1-1)" >/dev/null || lost g1
  run_phase fill g1-1
  run_phase idle g2-1
  give_ports g2-4
  start_member g2 g2-4 --join "$(cat "$work/g2-1/peer")"
  run_phase snapshot g2-4
  [ "$only" != idle ] || return 0
  "$lunode" cluster remove g2-4 --node "$(address_of g2-1)" >/dev/null || lost g2
  stop "$(pid_of g2-4)"
  rm "$work/g2-4/pid"
  run_phase busy g2-1
}
