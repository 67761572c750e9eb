-- Tells a service manager, such as systemd, the state of a node or a plain script, by the protocol of sd_notify(3).

local logger = require "lunode.logger"
local loop = require "lunode.loop"
local supervisor = require "lunode.supervisor"

local M = {}

local RETRY = 0.05 -- seconds
local MAX_UNSENT = 16 -- messages; later ones supersede the oldest

local unsent = {} ---@type string[]  while the manager's queue is full

---@return boolean  whether a service manager has started this process
function M.is_present()
  return (os.getenv "NOTIFY_SOCKET" or "") ~= ""
end

local retry

-- sd_notify would block, but a member of a cluster must keep answering.
---@return boolean has_manager
local function send_all()
  while unsent[1] do
    local told, err, code = supervisor.notify(unsent[1])
    if code == "EAGAIN" then
      loop.unowned_timer(RETRY, retry)
      break
    end
    local text = table.remove(unsent, 1)
    if told == false then
      return false
    elseif not told then
      logger.warn("cannot send %s to the service manager: %s", text:match "%C*", err)
    end
  end
  return true
end

function retry()
  local has_work, has_timers = supervisor.activity()
  if has_work or has_timers then
    send_all()
  else -- the process is about to exit, which the manager notices
    unsent = {}
  end
end

---Sends a message, after the earlier ones.
---@param text string  such as "READY=1"
---@return boolean has_manager
function M.notify(text)
  table.insert(unsent, text)
  if #unsent > MAX_UNSENT then
    table.remove(unsent, 1)
  end
  return #unsent > 1 or send_all()
end

-- ---------------------------------------------------------------- plain scripts

local function on_script_hangup()
  for _, handle in ipairs(loop.handles()) do
    if getmetatable(handle).__name == "lunode.signal" and (handle --[[@as lunode.signal]]):name() == "HUP" then
      return
    end
  end
  logger.warn "SIGHUP: a plain script is not read again; restart it, or handle the signal with loop.signal"
end

---Keeps a plain script running when the manager asks for a reload: systemd would take its end for a clean exit.
---@return lunode.signal?  nil without a manager, where SIGHUP means that the terminal has gone
function M.survive_reloads()
  if not M.is_present() then
    return nil
  end
  local handler = loop.signal("HUP", on_script_hangup)
  supervisor.hide_signal(handler)
  return handler
end

return M
