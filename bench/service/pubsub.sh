# shellcheck shell=sh disable=SC2034,SC2154 # it is a part of bench/run
# bench/run pubsub: examples/nats.lua on three members beside one nats-server, which stores nothing. Sourced after node.sh.

load_messages() { # MEMBER OR CLUSTER, MODE, SUBSCRIBERS, MESSAGES, DEPTH
  # shellcheck disable=SC2046 # one word for each port
  timeout 300 "$lunode" run bench/service/nats_load.lua "$2" "$3" "$4" "$5" $(cat "$work/$1"*/port) 2>>"$work/${1%[1-3]}/log" | grep .
}

start_pubsub() { # NAME
  if [ "$1" = nats ]; then
    free_port
    mkdir "$work/nats1"
    echo "$port" >"$work/nats1/port"
    launch nats1 "$nats_server" --addr 127.0.0.1 --port "$port"
  else
    sed '/client:timeout/d' examples/nats.lua >"$work/$1/nats.lua" # so that --binary can name release 0.6.0
    port_option=--port
    launch_members "$1" 3 run "$work/$1/nats.lua"
  fi
  for member in "$work/$1"?; do
    await "${member##*/}" load_messages "${member##*/}" shared 0 1 1 >/dev/null
  done
  name=$1
}

reload_crowded() { # -> as load_messages
  echo "-- $rep" >>"$work/crowded/nats.lua"
  began=$(date +%s%N)
  "$lunode" reload "$work/crowded1/data" >>"$work/crowded/log" 2>&1 || return
  took=$((($(date +%s%N) - began) / 1000))
  sleep 1 # idle watches are checked later
  load_messages crowded shared 3 1 1 >/dev/null || return # each member has finished
  printf '%s\t%s\t%s\n' $((1000000 / took)) $took $took
}

measure_reloads() {
  mkdir "$work/subscribers"
  # shellcheck disable=SC2046 # one word for each port
  launch subscribers "$lunode" run bench/service/nats_load.lua idle 1000 0 0 $(cat "$work"/crowded?/port)
  await subscribers grep -q waiting "$work/subscribers/log"
  for rep in $(seq "$reps"); do
    load_messages crowded shared 0 700 1 >/dev/null || lost crowded
    measure_group "reload" crowded crowded 1 reload_crowded
  done
}

bench_pubsub() {
  contenders="lunode inboxes nats crowded" count=$((requests / 20 + 1))
  start_all start_pubsub
  for rep in $(seq "$reps"); do
    ! runs lunode || measure_group publish lunode lunode $count load_messages lunode shared 30 $count 50
    ! runs inboxes || measure_group publish inboxes inboxes $count load_messages inboxes inboxes 30 $count 50
    ! runs nats || measure_group publish nats nats $count load_messages nats shared 30 $count 50
  done
  ! runs crowded || measure_reloads
}
