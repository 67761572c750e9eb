-- The replies of a session in the order of its commands, while some of these are under way in other groups. What comes
-- too early is kept until those before it are there. Sends nothing anywhere, and runs nothing.
--
-- A session has one only as long as it waits for other groups: `session.places`. Commands have the numbers that the
-- session gives them (`asked`). Replies from here come in the order of their commands, and so belong to the first one
-- that is not elsewhere.

local M = {}

local MOST_BYTES = 1 << 20 -- kept: past it, the session sends no more before it has replies

---@class lunode.kv.places
---@field flying integer  calls to other groups without an answer
---@field refused lunode.kv.group_call[]  those that are to be sent again, once all that is under way has come back
---@field alone lunode.kv.group_call?  one that takes several rounds: others wait for its end
---@field ends boolean    the connection closes behind the last reply
---@field links table<string, lunode.kv.link>  by which its commands have gone to a group
---@field timer lunode.timer?  then what was refused is sent again
---@field returned table<integer, lunode.kv.group_call>  those that run here, after all
---@field private elsewhere table<integer, boolean>
---@field private replies table<integer, string>
---@field private own integer     before this one, all have replies or are elsewhere
---@field private left integer    how many are elsewhere, or have their reply already
---@field private bytes integer   of `replies`
local methods = {}
local metatable = { __index = methods, __name = "lunode.kv.places" }

---@param session lunode.kv.session
---@return lunode.kv.places
function M.of(session)
  local self = session.places
  if not self then
    self = setmetatable({
      session = session, flying = 0, refused = {}, alone = nil, ends = false, links = {}, timer = nil,
      elsewhere = {}, returned = {}, replies = {}, own = session.answered + 1, left = 0, bytes = 0,
    }, metatable)
    session.places = self
  end
  return self
end

---The command with this number gets its reply from elsewhere.
---@param number integer
function methods:send_away(number)
  self.elsewhere[number], self.left = true, self.left + 1
end

---It runs here, after all.
---@param call lunode.kv.group_call
function methods:take_back(call)
  self.elsewhere[call.number], self.left = nil, self.left - 1
  self.returned[call.number] = call
  self.own = self.session.answered + 1
end

---The number of the command that the next reply from here belongs to.
---@return integer
function methods:next_own()
  local number = math.max(self.own, self.session.answered + 1)
  while self.elsewhere[number] or self.replies[number] do
    number = number + 1
  end
  self.own = number
  return number
end

---Whether nothing is under way any more, here or elsewhere.
---@return boolean
function methods:is_quiet()
  return self.flying == 0 and not self.alone and self.session.waiting == self.left
end

---A reply has come.
---@param number integer
---@param bytes string
function methods:fill(number, bytes)
  local session, replies, elsewhere = self.session, self.replies, self.elsewhere
  self.alone = nil -- if there is one, nothing else could end
  if not elsewhere[number] then
    self.left = self.left + 1
  end
  replies[number], self.bytes = bytes, self.bytes + #bytes
  local at = session.answered + 1
  while replies[at] do
    local reply = replies[at]
    replies[at], elsewhere[at], self.returned[at] = nil, nil, nil
    self.left, self.bytes = self.left - 1, self.bytes - #reply
    session:reply(reply)
    at = at + 1
  end
  if session.waiting == 0 then
    session.places = nil
    if self.ends then
      session:quit()
    end
    return
  elseif self.bytes > MOST_BYTES then
    session:crowd()
  end
  if self.refused[1] then
    session.node.groups.router:go_on(self)
  end
end

return M
