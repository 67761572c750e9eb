-- `talk`: sends the lines that are typed to a peer, until Ctrl-D or until the peer closes.

local task = require "lunode.task"

local M = {}

M.PATIENCE = 24 * 3600 -- seconds that an attached session waits for a line

---@class lunode.repl.talking
---@field feed lunode.repl.feed
---@field left lunode.task.event  resolved when the peer has closed, and its last bytes have been shown
---@field is_talking boolean?  arrivals are dropped once they are shown, so that the peer is never paused
---@field has_talked boolean?

---Raises unless a person can type lines.
---@param feed lunode.repl.feed
---@return lunode.repl.session
function M.check(feed)
  local session = feed.session
  if not (session and feed:is_live() and session.read_line) or session.format.member then
    error("talk: line mode needs a terminal, and a prompt of one process; use send and read", 0)
  end
  session:extend(M.PATIENCE)
  return session
end

---@param link lunode.repl.talking
---@param drop fun()  discards the unread arrivals
---@param send fun(line: string): any, string?
function M.run(link, drop, send)
  local session = M.check(link.feed)
  link.is_talking, link.has_talked, session.replay.is_impossible = true, true, true
  local _ <close> = setmetatable({}, { __close = function()
    link.is_talking = false
  end })
  drop()
  link.feed:notice "line mode; Ctrl-D ends it"
  while not link.left:is_resolved() do
    session:extend(M.PATIENCE)
    local reading <close> = task.spawn(session.read_line --[[@as function]])
    local _, text = task.wait_any { reading, link.left }
    if not text then
      break
    end
    for line in (text .. "\n"):gmatch "(.-)\r?\n" do -- a paste has several
      local ok, err = send(line)
      if not ok then
        error("talk: " .. tostring(err), 0)
      end
    end
  end
  session:extend(0)
end

return M
