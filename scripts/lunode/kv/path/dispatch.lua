-- From a connection's messages to the executor: who sends, what it is, whether it runs now or waits. What connections
-- call is made here; what these functions return is the reply, and without any value it comes later.
--
-- Most commands come short: the decoder has found their entry, their arguments are views or strings, and nothing has to
-- be asked about them or their session. That way makes no table, no closure and no string. All others, and these where
-- their session is in a special mode, take `receive`, with the arguments as a list.
local acl = require "lunode.kv.acl"
local admission = require "lunode.kv.path.admission"
local entries = require "lunode.kv.entry"
local errors = require "lunode.kv.errors"
local executors = require "lunode.kv.path.executor"
local lasting = require "lunode.kv.path.lasting"
local modes = require "lunode.kv.path.session_modes"
local resp = require "lunode.resp"

local HOLD = require("lunode.kv.node.gate").HOLD
local UNBLOCK = require("lunode.kv.path.session").UNBLOCK
local getmetatable, list = getmetatable, executors.list

local M = {}

local NOTHING = resp.raw ""
local RAW = getmetatable(resp.OK)

-- Runs a command now.
local function run(node, session, entry, args)
  session.command = entry
  local refusal = entry.write and node.writes:refusal_of(entry, args, session)
  if refusal then
    node.executor:look_for_error(entry, refusal)
    return refusal
  end
  return node.executor:perform(entry, args)
end

-- All steps of a command. Nothing is returned where the reply comes later.
local function receive(node, session, name, args)
  if session.postponed then
    if session.is_node and name == UNBLOCK then
      session.unblocks = args[1]
      node.blocking:unblock(session, args[1])
    end
    return session:postpone(name, args)
  end
  local entry, reply = admission.admit(session, name, args)
  if reply == HOLD then
    session:postpone_next()
    return session:postpone(name, args)
  elseif session.user and entry and entry.lasts then
    entry, name, args = acl.under(session, entry, args)
  end
  local quiet = false
  if session.special or entry and entry.becomes_another then
    if entry and node.lasting then
      local waits
      waits, entry, reply = node.lasting:meet(session, entry)
      if waits then
        session:postpone_next()
        return session:postpone(name, args)
      end
    end
    if entry and node.paused and modes.is_paused(session, entry) then
      session:postpone_next()
      return session:postpone(name, args)
    end
    modes.update_quiet(session, entry)
    quiet = session.quiet
    entry, reply, args = modes.apply(session, entry, reply, name, args)
  end
  local writes = node.writes
  if entry and entry.reading and not (writes:ready() and writes.state == "open") then
    entry = entry.reading
  end
  if session.waiting > 0 or writes.waits_always or entry and entry.write and not writes:ready() then
    if not entry then
      entry, args = entries.refusing(reply) -- behind the replies that the session waits for
    elseif entry.blocks or args.selects then
      session:postpone_next()
    end
    return writes:submit(session, entry, args)
  end
  if entry then
    reply = run(node, session, entry, args)
  else
    node.executor:look_for_error(nil, reply)
  end
  return quiet and NOTHING or reply
end

---Makes what the connections of a node call, and what the node calls: node.receive for a command that was postponed,
---node.interrupt where something has to be done before the next command, node.end_turn.
---@param node lunode.kv.node
---@return table callbacks  on_message, on_long_message, on_short_message, on_error: see lunode.conn_callbacks
function M.callbacks(node)
  local sessions, ctx, writes = node.sessions, node.ctx, node.writes
  local db, executor, change = node.db, node.executor, node.executor.change
  local current, session -- the connection whose commands are running, and its session

  -- Commands come in batches: what is the same for a batch is looked up once.
  local function switch_to(conn)
    if node.blocking.ready and not node.lasting then
      node.blocking:serve()
    end
    current, session = conn, sessions[conn]
    ctx.session = session
    if session.database ~= db.number then
      executor:select(session.database)
    end
    session.last = ctx.now or node:read_clock()
  end

  local function on_long_message(conn, name, args)
    if conn ~= current then
      switch_to(conn)
    end
    return receive(node, session, name, args)
  end

  local function on_short_message(conn, entry, a, b, c)
    if conn ~= current then
      switch_to(conn)
    end
    local write = entry.write
    if session.special or write and not (writes.is_open or writes:open()) then
      return receive(node, session, entry.called, list(a, b, c))
    end
    session.command = entry
    local left, reply = entry.left
    if left <= 0 then -- this call is timed
      reply = executor:run(entry, entry.short, a, b, c)
    else -- the same without the steps that it can do without
      entry.left = left - 1
      if write then
        return (change(entry, entry.short, a, b, c))
      elseif entry.simple then
        return (entry.short(ctx, a, b, c))
      end
      reply = entry.short(ctx, a, b, c)
    end
    if not write and getmetatable(reply) == RAW then
      executor:look_for_error(entry, reply)
    end
    return reply
  end

  local function on_error(conn, err)
    local sender = sessions[conn]
    if err == errors.LASTS then
      return lasting.begin(node, sender)
    end
    current = nil -- who is asked is looked up again
    local value, faulty = node.executor:fail(sender.command, err)
    if faulty then
      sender:quit()
    end
    return sender.quiet and NOTHING or value
  end

  function node.receive(sender, name, args)
    local results = table.pack(xpcall(on_long_message, errors.with_traceback, sender.conn, name, args))
    local value = results[2]
    if not results[1] then
      value = on_error(sender.conn, value)
    end
    if results.n > 1 then
      sender:write(resp.encode(value, sender.protocol))
    end
  end

  function node.interrupt()
    current = nil
  end

  -- The next command looks at the clock again.
  function node.end_turn()
    current, ctx.now = nil, nil
    if db.number ~= 0 then
      executor:select(0) -- what the node does by itself begins there
    end
  end

  return {
    on_message = function(conn, name, ...)
      return on_long_message(conn, name, { ... })
    end,
    on_long_message = on_long_message, on_short_message = on_short_message, on_error = on_error,
  }
end

return M
