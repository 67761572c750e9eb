# shellcheck shell=sh disable=SC2034,SC2154 # it is a part of bench/run
# bench/run raft: proposals on the leader of three members, beside libraft. Sourced after node.sh.

launch_libraft() {
  cmake --build --preset release --target bench_raft_libraft >"$work/libraft/log" 2>&1 || lost libraft
  set --
  for i in 1 2 3; do
    free_port
    set -- "$@" "127.0.0.1:$port"
  done
  for i in 1 2 3; do
    mkdir -p "$work/libraft$i/data"
    free_port
    echo "127.0.0.1:$port" >"$work/libraft$i/address"
    launch "libraft$i" "$build/bench/raft_libraft" $i "$work/libraft$i/data" "$port" "$@"
  done
}

find_raft_leader() { # NAME
  for raft_leader in "${1}1" "${1}2" "${1}3"; do
    ! answers yes "$raft_leader" leads || return 0
  done
  false
}

start_raft() {
  case $1 in
    lunode) launch_members lunode 3 run bench/raft/raft_lunode.lua ;;
    libraft) launch_libraft ;;
  esac
  name=$1
}

bench_raft() {
  contenders="lunode libraft"
  start_all start_raft
  for rep in $(seq "$reps"); do
    for depth in 1 50; do
      count=$((depth == 1 ? requests / 100 + 1 : requests / 5 + 50))
      for cluster in $running; do
        await "${cluster}1" find_raft_leader "$cluster"
        measure_group "$depth in flight" "$cluster" "$cluster" $count load_links "$raft_leader" propose $depth $count
      done
    done
  done
}
