-- The peer of bench/run protocol: put, reserve and delete of examples/beanstalkd.lua on `self:replicate`, with the same
-- rows. Each command is one proposal, which a session's sequence number makes safe to retry. Nothing here waits for a
-- job, ends a session or runs a timer, because the load needs none of that; so a complete server would cost more.
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local node = require "lunode.node"
local task = require "lunode.task"

local rows

local function get(row)
  local bytes = rows:get(row)
  return bytes and msgpack.decode(bytes)
end

local function link(job, state, row, deadline)
  job.state, job.row, job.timer = state, row, deadline and ("timer/%015d %d"):format(deadline, job.id)
  rows:put(row, msgpack.encode(job.id))
  rows:put("job/" .. job.id, msgpack.encode(job))
  return job.timer and rows:put(job.timer, "")
end

local commands = {}

function commands.put(_, _, tube, pri, delay, ttr, body)
  local id = (get "last id" or 0) + 1
  rows:put("last id", msgpack.encode(id))
  rows:put("body/" .. id, body)
  link({ id = id, tube = tube, pri = pri, delay = delay, ttr = ttr, reserves = 0 }, "ready",
    ("ready/%s %015d %015d"):format(tube, pri, id))
  return "INSERTED " .. id
end

function commands.reserve(session, now, tube)
  local row, id = rows:scan(("ready/%s "):format(tube), ("ready/%s!"):format(tube))()
  local job = assert(row and get("job/" .. msgpack.decode(id)), "the load reserves only what it has put")
  rows:delete(row)
  job.owner, job.reserves = session, job.reserves + 1
  link(job, "reserved", ("reserved/%s %d"):format(session, job.id), now + 1000 * job.ttr)
  local body = rows:get("body/" .. job.id)
  return ("RESERVED %d %d\r\n"):format(job.id, #body) .. body
end

function commands.delete(session, _, _, id)
  local job = get("job/" .. id)
  if not job or job.owner ~= session then
    return "NOT_FOUND"
  end
  for _, row in ipairs { job.row, job.timer, "job/" .. id, "body/" .. id } do
    rows:delete(row)
  end
  return "DELETED"
end

local function apply(entry)
  local session, number, name, args = table.unpack((msgpack.decode(entry.payload)))
  local last = get("session/" .. session)
  if not last or last[1] < number then
    last = { number, commands[name](session, entry.time, table.unpack(args)) }
    rows:put("session/" .. session, msgpack.encode(last))
  end
  return last[2]
end

local function decode(bytes, position)
  local stop = bytes:find("\r\n", position, true)
  local words = {}
  for word in bytes:sub(position, (stop or 0) - 1):gmatch "[^ ]+" do
    words[#words + 1] = word:find "^%d+$" and tonumber(word) or word
  end
  if not stop or words[1] ~= "put" then
    return stop and words, stop and stop + 2
  elseif #bytes < stop + words[5] + 3 then
    return nil
  end
  local past = stop + words[5] + 4
  words[5] = bytes:sub(stop + 2, past - 3)
  return words, past
end

local function start(self)
  local raft = self:replicate { forward = true, apply = apply, attach = function(store) rows = store return true end }
  self:listen("port", {
    decoder = decode,
    on_connect = function(conn)
      conn.data = { session = ("%016x"):format(loop.random(0, math.maxinteger)), number = 0, tube = "default" }
    end,
    on_message = task.handler(function(conn, words)
      local client, name = conn.data, words[1]
      if not commands[name] then -- use, watch or ignore
        client.tube = name == "use" and words[2] or client.tube
        return "OK\r\n"
      end
      client.number, words[1] = client.number + 1, client.tube
      local payload = msgpack.encode { client.session, client.number, name, words }
      while true do
        local reply = raft:propose(payload)
        if reply then return reply .. "\r\n" end
        task.sleep(0.05)
      end
    end),
  })
end

return node.define { name = "beanstalkd", settings = { port = 11300 }, start = start }
