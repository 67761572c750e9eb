# shellcheck shell=sh disable=SC2034,SC2154 # it is a part of bench/run
# What bench/run groups does: nine groups that share the slots beside three, beside one, and beside a cluster that is in
# no group. Each group has one member, so that nine of them fit on a machine: what a group does among its own members is
# bench/run cluster's. Clients know Redis Cluster, and ask the group that has the key: ten for each group, pipeline 16,
# 16384 keys. The CPU is that of all nodes. Sourced.

max_groups=9

groups_in() { # NAME: how many there are
  case $1 in lunode) echo "$max_groups" ;; three) echo 3 ;; *) echo 1 ;; esac
}

give_ports() { # NAME
  mkdir -p "$work/$1/data"
  for what_for in address peer redirect; do
    free_port
    echo "127.0.0.1:$port" >"$work/$1/$what_for"
  done
}

start_groups() {
  contender=$1 count=$(groups_in "$1") groups='' slots=''
  for i in $(seq "$count"); do
    give_ports "$1$i"
    groups="$groups${groups:+,}\"g$i\":{\"number\":$i,\"nodes\":{\"n$i\":\"$(cat "$work/$1$i/redirect")\"}}"
    slots="$slots${slots:+,}[$(((i - 1) * 16384 / count)),$((i * 16384 / count - 1)),\"g$i\"]"
  done
  echo "{\"name\":\"bench\",\"slots\":[$slots],\"groups\":{$groups}}" >"$work/$1/groups.json"
  for i in $(seq "$count"); do
    member=$contender$i redirect=$(cat "$work/$contender$i/redirect") peer=$(cat "$work/$contender$i/peer")
    set -- --id "n$i" --listen "$(address_of "$member")" --cluster-listen "$peer" --cluster-init "n$i=$peer"
    [ "$contender" = alone ] ||
      set -- "$@" --topology "$work/$contender/groups.json" --group "g$i" --redirect-port "${redirect##*:}"
    launch "$member" "$lunode" kv "$@" --data "$work/$member/data" --log-level warn
  done
  for i in $(seq "$count"); do
    await "$contender$i" "$lunode" cluster wait --node "$(address_of "$contender$i")" --timeout 1 >/dev/null 2>&1
  done
  name=$contender # members have names, too, and start_all goes on with this one
}

cpu_of_groups() { # NAME -> CPU nanoseconds of all its nodes
  sum=0
  for i in $(seq "$(groups_in "$1")"); do
    sum=$((sum + $("$build/bench/cpu_time" "$(pid_of "$1$i")")))
  done
  echo "$sum"
}

load_groups() { # NAME get|set REQUESTS; redis-benchmark draws a slot for each key, but not for a cluster of one node
  name=$1 test=$2 count=$3
  case $name in
    alone) address=$(address_of alone1) ;;
    *) address=$(cat "$work/${name}1/redirect") ;;
  esac
  case $name-$test in
    lunode-* | three-*) set -- --cluster -r 1 -t "$test" ;;
    *-get) set -- -r 16384 get key:of_it:__rand_int__ ;;
    *) set -- -r 16384 set key:of_it:__rand_int__ xxx ;;
  esac
  timeout 300 redis-benchmark -p "${address##*:}" -n "$count" -c $((10 * $(groups_in "$name"))) -P 16 --csv "$@"
}

measure_groups() { # NAME get|set REQUESTS -> CPU nanoseconds, ops/s, p50 us, p99 us
  before=$(cpu_of_groups "$1")
  load_groups "$@" >"$work/$1/csv" 2>>"$work/$1/log" || return 1
  after=$(cpu_of_groups "$1")
  awk -F'","' -v cpu=$((after - before)) '
    $5 + 0 > 0 { printf "%s\t%s\t%s\t%s\n", cpu, $2, $5 * 1000, $7 * 1000; ok = 1 } END { exit !ok }' "$work/$1/csv"
}

bench_groups() {
  contenders="lunode three one alone"
  start_all start_groups
  for rep in $(seq "$reps"); do
    for test in set get; do
      for name in $running; do
        fields=$(measure_groups "$name" "$test" $((requests * 8))) || lost "$name"
        record "$(echo "$test" | tr '[:lower:]' '[:upper:]')" "$name" $((requests * 8)) "$fields"
      done
    done
  done
}
