# shellcheck shell=sh disable=SC2034,SC2154 # it is a part of bench/run
# bench/run aged: a leaderboard beside the small keys of lived.sh, with as many members as there are keys of one type.
# Before the measurements, the commands below overwrite the data, and lunode restarts.

aged_commands='large ZADD|zadd board __rand_int__ player:__rand_int__
large ZINCRBY|zincrby board 7 player:__rand_int__
large ZSCORE|zscore board player:__rand_int__
large ZREVRANK|zrevrank board player:__rand_int__
large ZREVRANGE 0 9|zrevrange board 0 9 withscores'

start_aged() { # NAME
  start_empty "$1"
  fill_lived "$1"
  measure_lived "$1" $((lived_keys * 3)) zadd board __rand_int__ player:__rand_int__ >/dev/null || lost "$1"
  echo "$aged_commands" | grep -E ZINCRBY | while IFS='|' read -r title command; do
    # shellcheck disable=SC2086 # words
    measure_lived "$1" "$lived_keys" $command </dev/null >/dev/null || lost "$1"
  done
  [ "$1" != lunode ] || { restart "$1" && settle "$1"; }
}

bench_aged() {
  contenders="lunode redis-aof valkey"
  start_all start_aged
  echo "$aged_commands" | while IFS='|' read -r title command; do
    for rep in $(seq "$reps"); do
      for name in $running; do
        # shellcheck disable=SC2086 # words
        fields=$(measure_lived "$name" "$requests" $command </dev/null) || lost "$name"
        record "$title, aged" "$name" "$requests" "$fields"
      done
    done
  done
}
