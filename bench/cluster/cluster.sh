# shellcheck shell=sh disable=SC2034,SC2154 # it is a part of bench/run
# Starts a kv cluster on loopback, with the members NAME1, NAME2 and NAME3. The leader's name is in $work/NAME/leader.

draw_ports() { # NAME: two for each member
  for i in 1 2 3; do
    mkdir -p "$work/$1$i/data"
    free_port
    echo "127.0.0.1:$port" >"$work/$1$i/address"
    free_port
    echo "127.0.0.1:$port" >"$work/$1$i/peer"
  done
}

start_lunode_cluster() { # NAME
  draw_ports "$1"
  founders='' relays=''
  for i in 1 2 3; do
    peer=$(cat "$work/$1$i/peer")
    if [ -n "${link_delay:-}" ]; then # seconds in each direction
      free_port
      relays="$relays 127.0.0.1:$port=$peer" peer=127.0.0.1:$port
    fi
    founders="$founders${founders:+,}n$i=$peer"
  done
  if [ -n "$relays" ]; then
    mkdir "$work/$1-relay"
    # shellcheck disable=SC2086 # words
    launch "$1-relay" "$lunode" run bench/cluster/delay.lua "$link_delay" $relays
  fi
  for i in 1 2 3; do
    launch "$1$i" "$lunode" kv --id "n$i" --data "$work/$1$i/data" --log-level warn \
      --listen "$(address_of "$1$i")" --cluster-listen "$(cat "$work/$1$i/peer")" \
      --cluster-init "$founders" ${commands_file:+--load "$commands_file"}
  done
  await "${1}1" has_leader "$1"
}

has_leader() { # NAME: notes it
  for i in 1 2 3; do
    address=$(address_of "$1$i")
    timeout 5 redis-cli -h 127.0.0.1 -p "${address##*:}" info replication 2>/dev/null | grep -q '^role:master' ||
      continue
    echo "$1$i" >"$work/$1/leader"
    echo "$address" >"$work/$1/leader_address"
    return 0
  done
  return 1
}

# ---- load, and what it costs

cpu_of() { # NAME: of all its processes, and of the one that takes the commands
  if [ -e "$work/$1/pid" ]; then
    all=$("$build/bench/cpu_time" "$(pid_of "$1")") leading=$all
    return
  fi
  all=0
  for i in 1 2 3; do
    all=$((all + $("$build/bench/cpu_time" "$(pid_of "$1$i")")))
  done
  leading=$("$build/bench/cpu_time" "$(pid_of "$(cat "$work/$1/leader")")")
}
