-- Writes docs/compatibility.md: which of Redis's commands a node has, from the registry of commands, and what differs.
-- Run it with `./dev docs`. The list of Redis's own is docs/redis-commands.txt.
local command = require "lunode.kv.command"

require "lunode.kv"

local wrap = dofile "docs/wrap.lua"

-- Why we have none of a group, or not all of it.
local GROUPS = {
  cluster = "members come and go, and slots move, by `lunode cluster`",
}

-- Why we have not this one; or, where we have it, what differs.
local NOTES = {
  ["acl|setuser"] = "rules about commands are shown in the order in "
    .. "which they were given",
  asking = "never needed: a slot changes hands at one moment",
  bitfield = "writes the string anew, as all commands on parts of strings do: O(its length)",
  bgrewriteaof = "the log is cut as the store takes it over; there is nothing to rewrite",
  ["client|reply"] = "QUIT closes also where it gets no reply; subscriptions of a transaction are not confirmed then",
  ["client|list"] = "sizes of buffers that a node has none of are 0",
  ["cluster|myshardid"] = "the same on all members of a cluster or group",
  ["client|no-touch"] = "applies to reads, but not to those that a node forwards to another shard",
  ["client|no-evict"] = "kept out of `maxmemory-clients`",
  ["config|get"] = "every parameter of Redis 7.0, and `sentinel-master-name`",
  ["config|set"] = "every parameter; those that mean nothing here (child processes, replicas, …) are checked, kept and "
    .. "shown; a value for security, durability or a limit that would have no effect is refused",
  ["config|rewrite"] = "puts what CONFIG SET has changed into the file of `--config`; the rest of it stays",
  ["command|docs"] = "without `history`; of arguments, what redis-cli shows, all of the type `string`",
  copy = "of a collection, row by row within the command: more than a second for each million elements",
  debug = "Redis refuses it by default, too",
  dump = "at most 512 MiB",
  eval = "a script that takes too much is ended and undone ([bounds](guide/kv.md#scripts))",
  evalsha = "as EVAL",
  fcall = "the variables of a library do not last from call to call ([why](guide/kv.md#scripts))",
  failover = "`lunode cluster transfer`, or `RAFT TRANSFER`",
  flushall = "one mark in the store, whatever the number of keys; ASYNC and SYNC are the same",
  flushdb = "a mark or two in the store, whatever the number of keys",
  georadius = "in a cluster it goes through the log, as all that may write; GEOSEARCH and GEORADIUS_RO do not",
  georadiusbymember = "as GEORADIUS",
  info = "Redis's fields where there is such a thing, and some of our own",
  ["latency|histogram"] = "of commands that Redis does not flag as fast: others are not timed",
  ["latency|latest"] = "of the event `command`",
  ["latency|graph"] = "other drawing",
  ["latency|doctor"] = "other text",
  linsert = "the elements of the shorter side move, some microseconds each",
  lolwut = "another picture",
  lrem = "as LINSERT",
  ["memory|usage"] = "bytes of the key's rows in the store",
  ["memory|stats"] = "what is held in memory: Lua, the store's caches and overlay, queues of clients",
  ["memory|doctor"] = "other text",
  ["memory|malloc-stats"] = "there are none",
  migrate = "`lunode import` brings the keys of a Redis server",
  module = "`lunode run` starts a node with your own commands in Lua",
  monitor = "the output limits of subscribers hold for it; the names of short commands are shown "
    .. "in lower case, EXEC before its commands, SELECT under the previous database, and a monitor's own commands "
    .. "before their replies",
  exec = "EXECABORT if the user has lost the permission for a queued command, where Redis refuses that command alone",
  move = "of a large collection as COPY; not in a cluster",
  ["object|encoding"] = "what Redis chooses for such a value when it is set as a whole",
  ["object|idletime"] = "since the last write, or the last read on the member that answers (also by TTL, TYPE or "
    .. "EXISTS), at most since its start. It can be too low for a key that shares its mark with a busier row: one of "
    .. "65,536 marks until the first call, then of two million. In a script that may write, it is 0",
  ["object|refcount"] = "as in Redis for new values; nothing is shared here",
  pfcount = "the estimate is kept with the value by a node that runs alone, and does not sync each write",
  pfdebug = "for tests of Redis's own",
  pfselftest = "for tests of Redis's own",
  psync = "replication is Raft: `lunode cluster`",
  publish = "in a cluster it goes through the log: delivered on every member, in one order with the writes",
  replconf = "replication is Raft: `lunode cluster`",
  replicaof = "replication is Raft: `lunode cluster`",
  ["restore-asking"] = "slots move by `lunode cluster`",
  bgsave = "a backup, see [operations](guide/operations.md)",
  save = "its client alone waits for the end of the copy; the others are served",
  slaveof = "replication is Raft: `lunode cluster`",
  ["slowlog|get"] = "of small commands one call of 128 is timed, of others and below 10 ms each; names are in capitals",
  ["script|debug"] = "there is no debugger",
  ["function|kill"] = "as SCRIPT KILL",
  ["script|kill"] = "also where the script has written: it is undone",
  ["script|load"] = "it stays through restarts, and every member of a cluster has it",
  setbit = "writes the string anew: O(its length)",
  set = "also Valkey's `IFEQ`",
  sort = "what is equal comes in a fixed order; ALPHA compares bytes, whatever the locale; a number is judged by "
    .. "itself alone (Redis may refuse any after one out of a double's range)",
  sort_ro = "as SORT",
  spublish = "as PUBLISH",
  swapdb = "not in a cluster",
  sync = "replication is Raft: `lunode cluster`",
  wait = "answers at once: 0, or in a cluster how many others have what is acknowledged, a quorum's",
  waitaof = "a standalone node syncs its log at once, whatever `appendfsync` says, and reports no replicas. A cluster "
    .. "answers at once with 1 and the rest of a quorum, which has synced every acknowledged write, but need not "
    .. "include the contacted member",
  xadd = "with `~`, entries go by the hundred, or all that may go",
  ["xinfo|consumers"] = "`idle` and `inactive` both count from the consumer's creation or its last successful read or "
    .. "claim. As in Redis 7.0, a read that finds no entries creates no consumer",
  ["xinfo|stream"] = "there is no radix tree: the figures are those of one with nodes of 100 entries. `seen-time` and "
    .. "`active-time` are equal",
  xtrim = "as XADD",
  zscan = "large integers with all their digits, as Redis writes them of a small set",
  watch = "in a cluster it goes through the log",
}

local FITTING = [[
It does unless it needs servers that replicate from each other by PSYNC. Its present server knows what it sends; this
lists what of that is not here (6379 is that server, 6380 a node):

```sh
redis-cli -p 6379 info commandstats | sed -n 's/^cmdstat_\([^:]*\):.*/\1/p' | sort | while read -r name; do
  redis-cli -p 6380 command info "$name" | grep -q . || echo "$name"
done
```

`lunode import 127.0.0.1:6379` then brings that server's keys into the node, and goes on with what changes there. So the
application can move without a pause: `lunode help import` has the steps. It takes a `dump.rdb`, too.

These were tried:

| program | one node | three, while the leader is killed |
|---|---|---|
| redis-cli, redis-benchmark, hiredis, redis-py, redis-rb, phpredis, node-redis, ioredis | yes, as far as this page | |
| Sidekiq 6.4, Celery 5.2, Bull 4.16, BullMQ 6.7, RQ 1.13, Bee-Queue 2.0 | yes | yes, all jobs done |
| locks of redis-py 4.3 and redlock 4.2, sessions of phpredis 5.3 with locks | yes | yes, one holder at a time |
| rate-limiter-flexible 11.6, rate-limit-redis 6.0, Limits 2.8 | yes | yes |
| connect-redis 9, Keyv 5, django-redis 5.2, dogpile.cache 1.1, Kombu 5.2 | yes | |

Scripts are Lua 5.1 in a sandbox, with `cjson`, `cmsgpack`, `struct` and `bit`: [the guide](guide/kv.md#scripts) has
their bounds.]]

local GENERAL = [[
- **Version.** A node reports Redis 7.4.0 and has its commands and options, without modules. Where later releases only
  changed a detail, it follows 7.0: the wording of errors, the digits of floating-point numbers, the parameters of
  `CONFIG`, and the encodings of lists and sets. Scripts have no `os.clock`, and cannot call `WAIT` or `WAITAOF`.
- **Rolling upgrades.** While a cluster has a member of version 0.1.0, or one that has never been in contact, writes
  that need a later Redis than 7.0 get `TRYAGAIN`, and scripts that may write behave as in 0.1.0.
- **Databases** are 16, whatever `databases` a server had. A sharded deployment has one: `SELECT` takes 0 alone.
- **Keys of several slots** may be in one command, script or transaction: each member of a cluster has all keys, so
  `MSET a 1 b 2` is answered with OK, where Redis's cluster mode answers `CROSSSLOT`.
  [Groups](guide/groups.md) that share the slots answer `CROSSSLOT`, too, unless their nodes are started with
  [`--cross-slot yes`](guide/groups.md#transactions-over-several-groups).
- **Durability.** What is acknowledged is in the log, as with `appendonly yes`; `appendfsync` says when the log is
  synced. `always` holds replies back until the sync; the other two are as in Redis. A key that expires is deleted
  through the log, by the time of the log's entries; one that the reading commands of a transaction have met, after
  the transaction, so `DBSIZE` still counts it for a moment. In a cluster, `DBSIZE` counts every expired key until the
  leader has deleted it.
- **Hash fields that expire** are invisible from their deadline on, also to `HLEN`, and a key whose fields have all
  expired does not exist. They are deleted in the background as keys are; `hexpired` events and invalidations are sent
  then. Such a hash takes a row for each field and two for each deadline, and lists its fields in no particular order.
  `INFO keyspace` has no `subexpiry`.
- **Eviction.** Values lie on disk, memory holds caches. `maxmemory` bounds what the keys take on disk, about, where
  `maxmemory-policy` lets some go; with `noeviction`, the default, it bounds nothing. The `lfu` policies go by the last
  use, as `lru`. In a cluster the leader chooses, and takes the reads on other members into account.
- **Transactions** are one command in the log. At 512 MiB of queued commands the connection is closed; in a cluster an
  entry has 16 MiB at most.
- **WATCH** looks at what commands may change by their keys: a command that names a key to write it, and does change
  something, counts for all keys that it may write (`LMPOP 2 a b` for both).
- **Keyspace notifications** are told by each node to its own subscribers, when it runs the command; on every member
  of a cluster.
  An event `expired` comes when the key is deleted.
- **Clients that do not read.** A client may send a whole pipeline before it reads; its replies queue up in the node's
  memory. `client-output-buffer-limit` bounds that for each client, as in Redis, and `maxmemory-clients` for all
  together: it is 1gb where Redis has no limit. Past it, the clients with the longest queues are closed, and the log
  says so.
- **Sizes.** A command has 1,048,576 arguments at most. Members chosen at random (`HRANDFIELD key -1000000000`) are
  67,108,864 at most in one reply, where Redis takes all the memory that there is.
- **HELP** of containers is written from our tables, with other words.
- **Clients that block** wait in the order in which they came, on each node for itself. Who is served is in the log as
  a pop of its own; in a cluster, clients on any member wait through a change of leader, and of several on different
  members the log decides who was first. What a client has sent behind a command that blocks may take 64 MiB.
- **SCAN and its kin** have cursors of 64 bits that need no memory, and give keys in another order than Redis does.
- **A command that we do not have** answers as Redis answers an unknown one.
- **CLIENT TRACKING** tells of changes at the end of a turn of the loop, behind its replies, and in a cluster on each
  member what its own clients have read.
- **Protected mode** as in Redis: without a password, clients from other machines are refused (`lunode kv --protected
  no`).]]

local function read_list()
  local groups, order = {}, {}
  local file = assert(io.open("docs/redis-commands.txt"))
  for line in file:lines() do
    local name, group, since = line:match("^(%S+) (%S+) (%S+)$")
    if name then
      if not groups[group] then
        groups[group] = {}
        order[#order + 1] = group
      end
      table.insert(groups[group], { name = name, since = since })
    end
  end
  file:close()
  table.sort(order)
  return groups, order
end

local known, total, have = {}, 0, 0

local function row(group, one)
  local entry = command.resolve(one.name)
  local container = one.name:match("^(.-)|")
  local note = NOTES[one.name] or not entry and (NOTES[container] or GROUPS[group]) or ""
  known[one.name] = true
  total, have = total + 1, have + (entry and 1 or 0)
  return ("| %s | %s | %s |"):format(one.name:upper():gsub("|", " "), entry and "yes" or "no", note)
end

local function tables()
  local groups, order = read_list()
  local lines = {}
  for _, group in ipairs(order) do
    local rows, any = {}, false
    for _, one in ipairs(groups[group]) do
      local text = row(group, one)
      local container = one.name:match("^(.-)|")
      if not container or command.find(container) then -- one row for all of those that are not here
        rows[#rows + 1] = text
      end
      any = any or command.resolve(one.name) ~= nil
    end
    lines[#lines + 1] = "\n### " .. group .. "\n"
    if any then
      lines[#lines + 1] = "| command | here | |\n|---|---|---|"
      table.move(rows, 1, #rows, #lines + 1, lines)
    else
      local names = {}
      for i, one in ipairs(groups[group]) do
        names[i] = one.name:upper():gsub("|", " ")
      end
      lines[#lines + 1] = ("None: %s. %s."):format(table.concat(names, ", "), GROUPS[group] or "not built")
    end
  end
  return table.concat(lines, "\n")
end

local function own()
  local lines = {}
  for _, entry in ipairs(command.list()) do
    if not known[entry.name] then
      lines[#lines + 1] = ("| %s | %s |"):format(entry.name:upper(), entry.options.summary or "")
    end
  end
  return table.concat(lines, "\n")
end

local body = tables()
print(wrap(([[
# Redis's commands, and ours

Written by `./dev docs` from the tables of commands: %d of the %d commands and subcommands of Redis 7.4 are here.
Replies are Redis's to the byte; generated sequences of commands beside `redis-server` look for differences in the
specs. What differs on purpose is said on this page.

## Does my application fit?

%s

## In general

%s

## Command by command
%s

## Our own

| command | |
|---|---|
%s]]):format(have, total, FITTING, GENERAL, body, own())))
