-- `./dev bench durable`: the throughput of a standalone kv node beside Redis, while both sync before they reply.
local cleanup = require "lunode.test.cleanup"
local median = require "bench.common.median"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local redis = require "spec.support.redis"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"

local USAGE = [[
usage: bench/run durable [OPTION…] [ROW…]

Measures a standalone kv node beside Redis with `appendfsync always`, in short alternating turns. It takes a minute.
The rows are mixed, reader, one, fifty and crowd (default: all).

  --other PATH     also measure this lunode
  --journal DIR    a directory on ext4 with a journal. By default the benchmark mounts an image, which needs root
  --slow N         microseconds of a sync in the row `mixed` (default 2000)
  --turns N        turns of each server in each row (default 21)
  --publish        write the table into docs/performance.md
]]

local LOAD, SLOW_SYNC = "build/release/bench/durable_load", "build/release/bench/libslow_sync.so"
local PAGE, BEGIN, END = "docs/performance.md", "<!-- begin: bench/run durable writes this -->\n", "<!-- end -->\n"
local TURN_MILLISECONDS = "150"

---@class bench.durable.row
---@field name string
---@field title string
---@field disk "slow"|"plain"|"journal"
---@field clients string[]  the numbers of writers, readers and mixed clients
---@field counts_only_sets? boolean

---@type bench.durable.row[]
local ROWS = {
  { name = "mixed", title = "50 clients, 10 % SETs", disk = "slow", clients = { "0", "0", "50" } },
  { name = "reader", title = "a reader beside one writer", disk = "plain", clients = { "1", "1", "0" } },
  { name = "one", title = "SETs of one client", disk = "journal", clients = { "1", "0", "0" } },
  { name = "fifty", title = "SETs of 50 clients", disk = "journal", clients = { "50", "0", "0" } },
  { name = "crowd", title = "SETs of 5 clients beside 45 busy readers", disk = "plain", clients = { "5", "45", "0" },
    counts_only_sets = true },
}

---@class bench.durable.options
---@field other string?
---@field journal string?
---@field slow string
---@field turns string
---@field publish boolean?
---@field rows table<string, true>  empty: all

---@return bench.durable.options
local function read_options()
  local options, names = { slow = "2000", turns = "21", rows = {} }, {}
  for _, row in ipairs(ROWS) do
    names[row.name] = true
  end
  local i = 1
  while arg[i] do
    local word, name = arg[i], arg[i]:sub(3)
    if names[word] then
      options.rows[word] = true
    elseif word == "--publish" then
      options.publish = true
    elseif (word == "--other" or word == "--journal") and arg[i + 1]
      or (word == "--slow" or word == "--turns") and (arg[i + 1] or ""):find "^[1-9]%d*$" then
      options[name] = arg[i + 1]
      i = i + 1
    else
      io.stderr:write(USAGE)
      os.exit(word == "--help" and 0 or 2)
    end
    i = i + 1
  end
  assert(not (options.publish and (options.other or next(options.rows))), "--publish takes neither rows nor --other")
  return options
end

local options = read_options()

---@param words string[]
---@return string stdout
local function run(words)
  local code, out, err = process.run(words)
  assert(code == 0, ("%s failed: %s"):format(words[1], err))
  return out
end

-- Each process gets a session of its own, and Linux divides the CPU among sessions before it looks at `nice`.
---@param words string[]
---@return string[] words  that give the session the benchmark's nice value
local function with_priority(words)
  return { "sh", "-c", 'nice 2>/dev/null >/proc/self/autogroup; exec "$@"', "sh", table.unpack(words) }
end

---@return string dir  on ext4 with a journal
local function mount_journal()
  local dir = tmp.dir()
  run { "mkdir", dir .. "/disk" }
  run { "mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", dir .. "/image", "2G" }
  local code, _, err = process.run { "mount", "-o", "loop", dir .. "/image", dir .. "/disk" }
  assert(code == 0, "cannot mount an image, so run as root or give --journal DIR: " .. err)
  cleanup.add(function()
    process.run { "umount", "--lazy", dir .. "/disk" }
  end)
  return dir .. "/disk"
end

---@param row bench.durable.row
---@return string dir  new and empty
local function new_directory(row)
  if row.disk ~= "journal" then
    return tmp.dir()
  end
  options.journal = options.journal or mount_journal()
  local dir = run { "mktemp", "-d", "-p", options.journal }:match "[^\n]+"
  cleanup.add(function()
    process.run { "rm", "-r", dir }
  end)
  return dir
end

---@class bench.durable.server
---@field address string
---@field process lunode.test.process
---@field rates number[]  commands per second, in each turn

---@param row bench.durable.row
---@param binary string?  of lunode; nil starts Redis
---@return bench.durable.server
local function start(row, binary)
  local port, dir = ports.free(), new_directory(row)
  local address = "127.0.0.1:" .. port
  local words = binary and { binary, "kv", "--listen", address, "--data", dir, "--sync", "always" } or {
    os.getenv "LUNODE_BENCH_REDIS", "--bind", "127.0.0.1", "--port", tostring(port), "--dir", dir, "--save", "",
    "--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0",
  }
  local command = with_priority(words) ---@type table
  if row.disk == "slow" then
    command.env = { LD_PRELOAD = run { "realpath", SLOW_SYNC }:match "[^\n]+", SYNC_MICROSECONDS = options.slow }
  end
  local server = { address = address, process = process.start(command), rates = {} }
  redis.wait_ready("127.0.0.1", port, server.process)
  return server
end

---@param row bench.durable.row
---@param servers bench.durable.server[]
local function take_turns(row, servers)
  for turn = 1, tonumber(options.turns) do
    for i = 1, #servers do
      local server = servers[(turn + i) % #servers + 1] -- each turn begins with another server
      local load = with_priority { LOAD, server.address, TURN_MILLISECONDS, table.unpack(row.clients) }
      local sets, gets = run(load):match "(%d+) (%d+)"
      server.rates[turn] = tonumber(sets) + (row.counts_only_sets and 0 or tonumber(gets))
    end
  end
end

---@param own bench.durable.server
---@param peer bench.durable.server
---@return string text  the median of the turns' ratios, and their quartiles
local function ratio(own, peer)
  local ratios = {}
  for turn, rate in ipairs(own.rates) do
    ratios[turn] = rate / peer.rates[turn]
  end
  local middle = median(ratios) -- this sorts them
  return ("%.2f (%.2f to %.2f)"):format(middle, ratios[#ratios // 4 + 1], ratios[#ratios - #ratios // 4])
end

---@param cells string[]
---@return string
local function line(cells)
  return "| " .. table.concat(cells, " | ") .. " |\n"
end

---@param row bench.durable.row
---@return string line  of the table
local function measure(row)
  local own, peer = start(row, process.executable()), start(row)
  local servers = { own, peer, options.other and start(row, options.other) }
  take_turns(row, servers)
  local disks = {
    slow = ("syncs of %g ms"):format(tonumber(options.slow) / 1000), plain = "the machine's",
    journal = "ext4 with a journal",
  }
  local cells = { "`" .. row.name .. "`", row.title, disks[row.disk], "", ratio(own, peer) }
  cells[6] = servers[3] and ratio(own, servers[3])
  cells[4] = ("%.0f"):format(median(own.rates))
  for _, server in ipairs(servers) do
    server.process:close()
  end
  return line(cells)
end

---@param text string
local function publish(text)
  local page = assert(tmp.read(PAGE))
  local _, first = assert(page:find(BEGIN, 1, true))
  local last = assert(page:find(END, first, true))
  tmp.write(PAGE, page:sub(1, first) .. "\n" .. text .. "\n" .. page:sub(last))
end

local function main()
  local version = run { os.getenv "LUNODE_BENCH_REDIS", "--version" }:match "v=(%d+%.%d+)"
  local titles = { "row", "workload", "disk", "commands per second", "to Redis " .. version }
  titles[6] = options.other and "to the other build"
  local text = line(titles) .. ("|---"):rep(#titles) .. "|\n"
  io.write(text)
  for _, row in ipairs(ROWS) do
    if options.rows[row.name] or not next(options.rows) then
      local result = measure(row)
      io.write(result):flush()
      text = text .. result
    end
  end
  if options.publish then
    publish(text)
  end
end

local ok, err = pcall(task.run, main)
cleanup.end_file()
assert(ok, err)
