# shellcheck shell=sh disable=SC2034,SC2154 # it is a part of bench/run
# What bench/run service does: 10,000 counters as a service beside the same procedures in Tarantool, both with every
# write synced before its reply. Each server has been written to and restarted before it is measured. A payment
# is closer to a real operation: three rows that are tables, a restricted user and an idempotency key. Sourced.

launch_service() { # NAME
  name=$1 address=$(address_of "$1")
  case $1 in
    tarantool) launch "$1" tarantool bench/service_tarantool.lua "$address" "$work/$1/data" ;;
    *)
      set -- --data "$work/$1/data" --log-level warn --aclfile "$work/users.acl"
      case $name in
        resp) set -- "$@" --listen 127.0.0.1:0 --redis-listen "$address" ;;
        leader*) set -- "$@" --listen "$address" --id "$name" --cluster-listen "$(cat "$work/$name/peer")" \
          --cluster-init "$members" ;;
        *) set -- "$@" --listen "$address" ;;
      esac
      launch "$name" "$lunode" run bench/service_lunode.lua "$@"
      ;;
  esac
  await "$name" grep -q 'listen.* on ' "$work/$name/log"
}

launch_services() { # NAME
  contender=$1
  for member in $all_members; do
    launch_service "$member"
  done
  if [ "$contender" = leader ]; then
    await leader "$lunode" cluster wait --node "$(address_of leader)" --timeout 1 >/dev/null 2>&1
    await leader "$lunode" cluster transfer leader --node "$(address_of leader)" >/dev/null 2>&1
  fi
  name=$contender # start_all goes on with this one
}

measure_service() { # NAME OPERATION CONNECTIONS DEPTH CALLS [ROWS] -> as measure_echo
  case $1 in tarantool) protocol=iproto ;; resp) protocol=resp ;; *) protocol=msgpack ;; esac
  "$build/bench/service_load" "$(address_of "$1")" "$(pid_of "$1")" "$protocol" "$2" "$3" "$4" "$5" ${6:+"$6"} \
    2>>"$work/$1/log"
}

start_service() {
  all_members=$1 members=''
  [ "$1" != leader ] || all_members="leader leader2 leader3"
  for member in $all_members; do
    give_ports "$member"
    members="$members${members:+,}$member=$(cat "$work/$member/peer")"
  done
  launch_services "$1"
  measure_service "$1" add 4 64 $((requests * 2)) >/dev/null || lost "$1"
  for member in $all_members; do
    stop "$(pid_of "$member")"
  done
  launch_services "$1"
  measure_service "$1" add 4 64 $((requests / 4 + 1)) >/dev/null || lost "$1"
}

bench_service() {
  contenders="lunode tarantool resp leader"
  printf '%s\n' 'user default on nopass ~* +@all' 'user teller on >secret ~page* +pay' >"$work/users.acl"
  start_all start_service
  for rep in $(seq "$reps"); do
    for shape in "16 1 $((requests / 4 + 1))" "4 64 $((requests * 2))"; do
      for operation in add get; do
        for name in $running; do
          # shellcheck disable=SC2086 # three numbers
          set -- $shape
          fields=$(measure_service "$name" "$operation" "$@") || lost "$name"
          record "$([ $operation = add ] && echo write || echo read), $1 x $2" "$name" "$3" "$fields"
        done
      done
    done
  done
  for rep in $(seq "$reps"); do # last, because the records of their keys cause background work
    for shape in "16 1 $((requests / 10 + 1))" "4 64 $((requests / 2 + 1))"; do
      for name in $running; do
        [ "$name" != resp ] || continue
        # shellcheck disable=SC2086 # three numbers
        set -- $shape
        fields=$(measure_service "$name" pay "$@") || lost "$name"
        record "payment, $1 x $2" "$name" "$3" "$fields"
      done
    done
  done
}
