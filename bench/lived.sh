# shellcheck shell=sh disable=SC2154 # bench/run sources it, and has the variables
# The first part of bench/run kv: a preloaded, restarted node. It gets 100,000 small keys of each type, restarts, which
# flushes them, and then serves commands on random keys. The peer is redis-server with its append-only file, synced
# every second. To run only this part: bench/run kv --only lived,redis-lived

lived_keys=100000

fill_lived() { # NAME: it listens
  lua5.4 bench/lived.lua "$lived_keys" | redis-cli -h 127.0.0.1 -p "$port" --pipe >"$work/$1/csv" 2>&1 || lost "$1"
  grep '^VmRSS' "/proc/$(pid_of "$1")/status" | tr -dc 0-9 |
    sed "s/$/ KiB of memory: $1, after the keys were written/" >>"$work/notes"
  echo >>"$work/notes"
  if [ "$1" = lived ]; then
    stop "$(pid_of "$1")" # which writes all to LevelDB
    launch_kv "$1" everysec
    await "$1" listens "$1"
  fi
}

measure_lived() { # NAME REQUESTS COMMAND… -> as measure_echo
  name=$1 count=$2
  shift 2
  pid=$(pid_of "$name")
  address=$(address_of "$name")
  before=$("$build/bench/cpu_time" "$pid")
  redis-benchmark -h 127.0.0.1 -p "${address##*:}" -P 16 -n "$count" -c 50 -r "$lived_keys" --csv "$@" \
    >"$work/$name/csv" 2>>"$work/$name/log"
  sleep 0.2 # what a server puts off until the end of a turn
  after=$("$build/bench/cpu_time" "$pid")
  awk -F'","' -v cpu=$((after - before)) \
    'NR == 2 { printf "%s\t%s\t%s\t%s\n", cpu, $2, $5 * 1000, $7 * 1000; ok = 1 } END { exit !ok }' "$work/$name/csv"
}

# Each line: what the table calls it, and the command; __rand_int__ is another number each time.
lived_commands='GET|get string:__rand_int__
SET|set string:__rand_int__ value:__rand_int__
INCR|incr counter:__rand_int__
HGET|hget hash:__rand_int__ f5
HGETALL|hgetall hash:__rand_int__
LRANGE 0 9|lrange list:__rand_int__ 0 9
SISMEMBER|sismember set:__rand_int__ m5
ZSCORE|zscore zset:__rand_int__ m5
ZREVRANGE 0 9|zrevrange zset:__rand_int__ 0 9
HSET|hset hash:__rand_int__ f5 __rand_int__
LPUSH|lpush list:__rand_int__ element
SADD|sadd set:__rand_int__ __rand_int__
ZADD|zadd zset:__rand_int__ __rand_int__ m5
EXPIRE|expire hash:__rand_int__ 100000
DEL|del set:__rand_int__'

compare_lived() { # of one repetition; each key is met several times
  count=$((requests * 4))
  echo "$lived_commands" | while IFS='|' read -r title command; do
    for name in lived redis-lived; do
      case " $running " in *" $name "*) ;; *) continue ;; esac
      # shellcheck disable=SC2086 # words
      fields=$(measure_lived "$name" "$count" $command </dev/null) || lost "$name"
      record "$title, preloaded" "$(echo "$name" | sed 's/^lived$/lunode/; s/^redis-lived$/redis-aof/')" \
        "$count" "$fields"
    done
  done
}
