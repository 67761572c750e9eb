-- The authorize stage: which definition a client's command has, and whether it may run. Checks its name, its arity and
-- its user, and then its session's mode: in a transaction, subscribed, a monitor, without replies, or while the node is
-- paused. Sessions in no mode skip that part. Runs no command.
--
-- Some commands have a part that is done as they arrive, `arrive`, whatever the session still waits for: what follows
-- them is read in the light of it.
local command = require "lunode.kv.command"
local entries = require "lunode.kv.entry"
local errors = require "lunode.kv.errors"
local gate = require "lunode.kv.node.gate"
local resp = require "lunode.resp"
local set_of = require("lunode.util.collections").set_of

local M = {}

-- As Redis words it: the arguments until there are 128 bytes of them.
local function unknown_command(name, args)
  local list, size = {}, 0
  for i, arg in ipairs(args) do
    if size >= 128 then
      break
    end
    list[i] = ("'%s' "):format(arg:sub(1, 128 - size):match("^[^\0]*"))
    size = size + #list[i]
  end
  return errors.quoting("ERR unknown command '%s', with args beginning with: %s", name:sub(1, 128), table.concat(list))
end

---For a command that there is, but not so: perhaps another one runs in its place.
---@param session lunode.kv.session
---@param entry lunode.kv.entry
---@param refusal lunode.resp.raw
---@return lunode.kv.entry? entry
---@return lunode.resp.raw? refusal
function M.refuse(session, entry, refusal)
  local stats = session.node.timing:stats_of(entry)
  stats.rejected = stats.rejected + 1
  if entry.refused then
    return entry.refused(refusal)
  end
  return nil, refusal
end

local refuse = M.refuse

---@param session lunode.kv.session
---@param name string
---@param args string[]
---@return lunode.kv.entry? entry
---@return lunode.resp.raw? refusal  or gate.HOLD: the command has to wait
local function admit(session, name, args)
  local entry, count = (session.find or command.find)(name, args), #args
  if entry and not entry.direct and count > 0 then
    local container = entry
    entry = command.subcommand(container, args[1])
    if not entry then
      return nil, errors.quoting("ERR unknown subcommand '%s'. Try %s HELP.", args[1]:sub(1, 128),
        container.name:upper())
    end
  end
  if entry == nil then
    return nil, unknown_command(name, args)
  elseif count < entry.min or count > entry.max then
    return refuse(session, entry, entry.wrong_arity)
  end
  local early = session.ticket and session.node.gate:refusal(session, entry)
  if early == gate.HOLD then
    return nil, early
  elseif early and entry.name == "multi" then -- if it were refused, the commands after it could run singly
    return entry
  elseif early then
    return refuse(session, entry, early)
  elseif (not session.authenticated or session.lacks_certificate) and not entry.no_auth then
    return refuse(session, entry, errors.NOAUTH)
  end
  local refusal = session.user and session.node.acl:refusal(session, entry, args)
  if refusal then
    return refuse(session, entry, refusal)
  end
  return entry
end

-- ---- modes

local MONITORS_ONLY = resp.error("ERR Replica can't interact with the keyspace")
local NO_MULTI = resp.error("ERR Command not allowed inside a transaction")

-- Their replies are sent as messages are, whatever CLIENT REPLY says.
local SUBSCRIBING = set_of { "subscribe", "psubscribe", "ssubscribe", "unsubscribe", "punsubscribe", "sunsubscribe" }
M.SUBSCRIBING = SUBSCRIBING

-- What else a subscriber of RESP2 may send: it could not tell other replies from messages.
local FOR_SUBSCRIBERS = set_of { "ping", "quit", "reset" }

---PING for a subscriber of RESP2.
M.SUBSCRIBERS_PING = entries.new("ping", { flags = { "fast" }, run = function(_, message)
  return { "pong", message or "" }
end })

---Whether CLIENT PAUSE WRITE holds a command.
---@param session lunode.kv.session
---@param entry lunode.kv.entry
---@param args string[]
---@return boolean
function M.may_write(session, entry, args)
  if entry.may_write then
    return entry.may_write(session, args)
  end
  return entry.write or entry.may_replicate
end

---Whether a pause of the node lets a command wait, which the session remembers. REQUIRES: there is one.
---@param session lunode.kv.session
---@param entry lunode.kv.entry
---@param args string[]
---@return boolean
local function is_paused(session, entry, args)
  local waits = session.node.paused.mode == "ALL" or M.may_write(session, entry, args)
  session:set_held(waits)
  return waits
end

-- ---- CLIENT REPLY

-- Whether a command gets a reply although the session wants none. CLIENT REPLY's own are its to give.
local function is_answered(session, name, silence)
  if name == "client|reply" then
    return not session:is_listener()
  elseif name == "reset" then
    return silence == "off"
  end
  return SUBSCRIBING[name] and not session.multi
end

---A command has come: whether it gets no reply is in session.quiet from now on.
---@param session lunode.kv.session
---@param entry lunode.kv.entry?
function M.update_quiet(session, entry)
  local silence = session.silence
  if silence == "skip" then
    session:set_silence "skipped" -- until the next one is here: then it is known that this one is done
  elseif silence == "skipped" then
    silence = nil
    session:set_silence(nil)
  end
  session.quiet = silence ~= nil and not (entry and is_answered(session, entry.name, silence))
end

-- ---- what runs

-- The modes in which a command cannot run: (the entry, or nil), and why.
local function restrict(session, entry, args)
  if session.monitors and (entry.write or entry.reads or entry.may_replicate) then
    return nil, MONITORS_ONLY
  elseif session:is_listener() then
    if not (SUBSCRIBING[entry.name] or FOR_SUBSCRIBERS[entry.name] or entry.options.is_refusal) then
      local refusal = errors.quoting("ERR Can't execute '%s': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / "
        .. "RESET are allowed in this context", entry.name)
      if entry.refused then
        return entry.refused(refusal)
      end
      return nil, refusal
    elseif entry.name == "ping" and #args <= 1 then
      return M.SUBSCRIBERS_PING
    end
  end
  return entry
end

-- In a transaction a command is queued, unless it is about the transaction: (nil, the reply), or (the entry).
local function queue(session, entry, refusal, name, args)
  local multi = session.multi
  if refusal or entry.no_multi then
    multi.broken = true
    return nil, refusal or NO_MULTI
  elseif entry.immediate then
    return entry
  elseif entry.queued or entry.inner then -- another form of it is to be in the log, but rules apply to this one
    multi.originals = multi.originals or {}
    multi.originals[multi.count + 1] = { entry = entry, args = table.move(args, 1, #args, 1, {}) }
  end
  if entry.queued then
    entry, name, args = entry.queued(session.node, name, args)
  end
  return nil, session.node.queue_in_transaction(session, entry, name, args)
end

---@param session lunode.kv.session
---@param entry lunode.kv.entry?
---@param refusal any             why it cannot run, without an entry
---@param name string
---@param args string[]
---@return lunode.kv.entry? entry  the one to run; nil: there is nothing to run
---@return any reply               then
---@return string[] args           of what is to run
local function apply_modes(session, entry, refusal, name, args)
  local node, reply = session.node, refusal
  if entry then
    entry, reply = restrict(session, entry, args)
  end
  if session.multi then
    entry, reply = queue(session, entry, reply, name, args)
  end
  if entry and node.monitors.count > 0 and not entry.options.is_refusal
    and not node.monitors:defer(session, entry, name) then
    node.monitors:show(session, entry, name, args)
  end
  if entry and entry.arrive then
    local other, own
    reply, other, own = entry.arrive(session, args)
    if other then
      return other, nil, own
    elseif reply ~= nil then
      node.timing:count(entry)
      return nil, reply, args
    end
  end
  return entry, reply, args
end

M.admit, M.apply_modes = admit, apply_modes -- for kv.path.call, which has no connection to hold

---@param session lunode.kv.session
---@param name string
---@param args string[]
---@return boolean waits
---@return lunode.kv.entry? entry  the command to run, if it does not wait
---@return any reply  if there is none
---@return string[]? args  of the command to run
function M.authorize(session, name, args)
  local node, entry, reply = session.node, admit(session, name, args)
  local waits = reply == gate.HOLD
  if waits or not (session.special or entry and entry.arrive) then
    return waits, entry, reply, args
  elseif entry and node.lasting then
    waits, entry, reply = node.lasting:meet(session, entry)
  end
  if waits or entry and node.paused and is_paused(session, entry, args) then
    return true
  end
  M.update_quiet(session, entry)
  return false, apply_modes(session, entry, reply, name, args)
end

return M
