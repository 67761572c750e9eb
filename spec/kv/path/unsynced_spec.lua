-- While a write waits for its sync, no reply may show it, and reads of other keys do not wait. Each command that writes
-- meets each command that reads, on a node without options.

local cases = require "spec.kv.path.unsynced_cases"
local command = require "lunode.kv.command"
local kit = require "spec.kv.sim_kit"
local mutation = require "spec.support.mutation"

require "lunode.kv"

local SYNC, MOMENT = 0.5, 0.1 -- seconds: of a sync, and of a round trip at most

local function serve(host, port)
  local kv = require "lunode.kv"
  kv.command("UNDECLARED", { arity = 2, flags = { "write" }, keys = { 1, 1, 1 }, run = function(ctx)
    ctx.db:set("new", "x")
    return ctx:call("INCR", "text")
  end })
  kv.command("PEEK", { arity = 2, flags = { "readonly" }, keys = { 1, 1, 1 }, run = function(ctx)
    return ctx:call("GET", "text")
  end })
  assert(kv.start { host = host, port = port, dir = "data" })
end

-- Returns a function that opens a connection. A connection is a function that sends a line, and returns the list to
-- which the replies are added.
local function start(world, values)
  world:node("server", serve, { kit.ADDRESS, kit.PORT })
  local clients = world:node("clients", function()
    require("lunode.loop").timer(86400, function() end)
  end)
  world:run(MOMENT)
  world:fault { kind = "disk_latency", nodes = { "server" }, seconds = SYNC }
  local loop = clients:require "lunode.loop"
  return function()
    local send
    loop.defer(function()
      kit.connect(function(own)
        send = own
      end, error, { host = kit.ADDRESS, port = kit.PORT, patience = 60 })
    end)
    assert(world:run_until(function() return send end, 1))
    return function(line)
      local replies = { expected = select(2, line:gsub("[^;]+", "")) }
      loop.defer(function()
        for part in line:gmatch "[^;]+" do
          local words = {}
          for word in part:gmatch "%S+" do
            words[#words + 1] = values[word] or word:gsub("%^", " ")
          end
          send(words, function(reply)
            replies[#replies + 1] = reply
          end)
        end
      end)
      return replies
    end
  end
end

local function show(reply)
  if type(reply) ~= "table" then
    return tostring(reply)
  end
  local parts = { reply.ok or reply.err }
  for _, element in ipairs(reply) do
    parts[#parts + 1] = show(element)
  end
  return "[" .. table.concat(parts, " ") .. "]"
end

local function await(world, replies)
  assert(world:run_until(function() return #replies == replies.expected end, 10), "a reply is missing")
  return replies
end

local function await_success(world, replies, line)
  for _, reply in ipairs(await(world, replies)) do
    assert(type(reply) ~= "table" or not reply.err, ("%s fails: %s"):format(line, show(reply)))
  end
  return replies
end

local function text_of(line, reply)
  if line:find "RAND" and type(reply) == "table" then
    table.sort(reply)
  end
  return show(reply)
end

-- Gives each read a connection of its own, because a reply that waits delays those behind it.
local function add_readers(world, connect, readers, lines, must_pass)
  for _, line in ipairs(lines) do
    local reader = { line = line, send = connect(), read = line:match "[^;]*$", must_pass = must_pass }
    if line:find ";" then
      await_success(world, reader.send(line:match "^(.*);"), line)
    end
    reader.synced = text_of(line, await(world, reader.send(reader.read))[1])
    readers[#readers + 1] = reader
  end
end

local function check_write(world, writer, readers, write, is_wide)
  await_success(world, writer(cases.FIXTURE), "the fixture")
  local written = writer(write)
  world:run(MOMENT)
  for _, reader in ipairs(readers) do
    reader.replies = reader.send(reader.read)
  end
  world:run(MOMENT)
  assert(#written < written.expected, write .. " is acknowledged before its sync, or writes nothing")
  for _, reader in ipairs(readers) do
    local early = reader.replies[1]
    if early ~= nil and text_of(reader.line, early) ~= reader.synced then
      error(("%s shows the unsynced %s: %s"):format(reader.line, write, show(early)), 0)
    end
    assert(early ~= nil or is_wide or not reader.must_pass, ("%s waits for %s"):format(reader.line, write))
  end
  await_success(world, written, write)
  for _, reader in ipairs(readers) do
    await(world, reader.replies)
  end
end

local function check_all_pairs(world)
  local values, readers = { LIBRARY = cases.LIBRARY, OTHER_LIBRARY = cases.OTHER_LIBRARY }, {}
  local connect = start(world, values)
  local writer = connect()
  await_success(world, writer(cases.FIXTURE), "the fixture")
  values.SHA, values.PAYLOAD, values.FUNCTIONS =
    table.unpack(await(world, writer("SCRIPT LOAD " .. cases.SCRIPT .. "; DUMP text; FUNCTION DUMP")))
  add_readers(world, connect, readers, cases.READS, false)
  add_readers(world, connect, readers, cases.PASSING_READS, true)
  for _, write in ipairs(cases.WRITES) do
    check_write(world, writer, readers, write, false)
  end
  for _, write in ipairs(cases.WIDE_WRITES) do
    check_write(world, writer, readers, write, true)
  end
end

-- A node that gets many writes and no reads stops recording their keys.
local function check_bulk_load(world)
  local connect = start(world, {})
  local writer, reader = connect(), connect()
  writer(("INCR count;"):rep(2000))
  world:run(0.01)
  for _ = 1, 4 do -- the node's ticks see many writes and no read
    writer(("INCR count;"):rep(2000))
    world:run(0.05)
  end
  local replies = reader "GET count"
  world:run(MOMENT)
  assert(#replies == 0, "GET shows the unsynced INCR")
  await(world, replies)
  await(world, writer "INCR count")
  writer "INCR count"
  world:run(MOMENT)
  replies = reader "GET other"
  world:run(MOMENT)
  assert.equal(1, #replies)
end

-- Whether one of the lines begins with the name of a command.
local function has_command(lines, name)
  local start_of_line = "\n" .. name:upper():gsub("|", " ") .. " "
  return ("\n" .. table.concat(lines, " \n") .. " "):find(start_of_line, 1, true) ~= nil
end

describe("while a write waits for its sync", function()
  it("the cases have every command that reads or writes", function()
    local missing = {}
    local function visit(entries)
      for _, entry in ipairs(entries) do
        local is_covered = has_command(cases.WRITES, entry.name) or has_command(cases.WIDE_WRITES, entry.name)
          or not entry.write and (not entry.reads or has_command(cases.READS, entry.name))
        if next(entry.subcommands) then
          visit(command.list(entry.subcommands))
        elseif not (is_covered or entry.custom) then
          missing[#missing + 1] = entry.name
        end
      end
    end
    visit(command.list())
    assert.same({}, missing)
  end)

  sim_it("no read shows it, and reads of other keys do not wait", { seeds = 1, full = 3 }, check_all_pairs)

  sim_it("a pipeline gets the replies before the first read of its key, and no later ones", function(world)
    local connect = start(world, {})
    local writer, reader = connect(), connect()
    writer "SET key value" -- the node's first write
    world:run(MOMENT)
    local replies = reader "GET other; GET key; GET other"
    world:run(MOMENT)
    assert.equal(1, #replies)
    assert.equal("value", await(world, replies)[2])
  end)

  sim_it("the first read after a bulk load does not show it, and later ones pass again", { seeds = 2 }, check_bulk_load)
end)

local function bug(name, module, from, to, scenario)
  return { name = name, module = module, from = from, to = to, violation = "shows the unsynced", seeds = 1,
    scenario = scenario or check_all_pairs, is_covered = true }
end

mutation.describe("the pairs of writes and reads find the injected bug:", {
  bug("only the first key of a read counts", "lunode.kv.path.unsynced", "keys[1] == 1 and keys[2] == 1", "true"),
  bug("XPENDING passes", "lunode.kv.path.unsynced", "xpending = true", ""),
  bug("SWAPDB is not reported", "lunode.kv.commands.copy", "ctx.node.unsynced:touch_all()", ""),
  bug("new permissions are not reported", "lunode.kv.acl", "ctx.node.unsynced:touch_all()", ""),
  bug("the writes of a bulk load count as synced", "lunode.kv.path.unsynced", "self.any_key = replica.applied +",
    "self.any_key = 0 *", check_bulk_load),
})
