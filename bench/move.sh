# shellcheck shell=sh disable=SC2034,SC2154 # it is a part of bench/run
# What bench/run move starts: etcd, and two groups of three members. bench/move.lua has the load. Sourced.

start_group() { # GROUP
  members=
  for member in "$1-1" "$1-2" "$1-3"; do
    give_ports "$member"
    members=$members${members:+,}$member=$(cat "$work/$member/peer")
  done
  for member in "$1-1" "$1-2" "$1-3"; do
    redirect=$(cat "$work/$member/redirect")
    launch "$member" "$lunode" kv --id "$member" --listen "$(address_of "$member")" --data "$work/$member/data" \
      --cluster-listen "$(cat "$work/$member/peer")" --cluster-init "$members" --redirect-port "${redirect##*:}" \
      --topology "http://$(address_of etcd)" --group "$1" --log-level warn
  done
  "$lunode" cluster wait --node "$(address_of "$1-1")" >/dev/null || lost "$1"
}

bench_move() {
  command -v etcd >/dev/null || die "etcd is missing (apt-get install etcd-server)"
  give_ports etcd
  launch etcd etcd --data-dir "$work/etcd/data" --listen-peer-urls "http://$(cat "$work/etcd/peer")" \
    --listen-client-urls "http://$(address_of etcd)" --advertise-client-urls "http://$(address_of etcd)"
  start_group g1
  start_group g2
  "$lunode" cluster add-group g1 --yes --node "$(address_of g1-1)" >/dev/null || lost g1
  "$lunode" run bench/move.lua "$(address_of g1-1)" "$(cat "$work/g1-1/redirect")" "$megabytes" || lost g
}
