-- What a client of the prompt prints without being asked. Lost connections and Redis's pushes are always printed.
-- Everything else appears only on a terminal, where a flood is summarized once a second.

local certificate = require "lunode.repl.clients.certificate"
local inspect = require "lunode.repl.inspect"
local loop = require "lunode.loop"
local payloads = require "lunode.repl.clients.payloads"

local M = {}

local TICK, TICKS_IN_SUMMARY = 0.25, 4 -- seconds; so a flood has a summary each second
local BURST = 2000 -- rows that are shown at once: more than an ordinary reply has
local CALM = 50 -- rows in a tick that are no flood, however long they continue
local FLOODED = 3 -- rows after each summary
local COLUMNS = 100 -- a longer line counts as several rows
local WHOLE = { items = BURST, bytes = BURST * COLUMNS, size = 4 * BURST * COLUMNS, width = math.huge }
local UNITS = { "byte", "message", "notice" }

---@class lunode.repl.feed
---@field session lunode.repl.session?  nil in a simulation
---@field is_simulated boolean?
---@field label fun(): string  the kind and the name of the client
---@field variable fun(): string?  the global that holds the client
---@field link lunode.repl.link?  of the client, once it is open
---@field adopt fun(number: integer, open: fun(feed: lunode.repl.feed): table, lunode.repl.link)  makes a connection
---  of this listener one of the prompt's clients
---@field private print fun(text: string)
---@field owner lunode.repl.feed  whose rows it uses: itself, or the feed of its listener
---@field is_held boolean?  the client has stopped receiving, so silence does not mean that a flood has ended
---@field private rows integer  that may still be shown
---@field private arrived integer  rows in this tick; those above CALM may be uncounted
---@field private flood_ticks integer?  since a flood has begun
---@field private omitted table<string, integer>  counts by unit since the last summary
---@field private timer lunode.timer?  ticks, until `rows` is BURST again
local methods = {}
local metatable = { __index = methods, __name = "lunode.repl.feed" }

---Whether a person is watching.
---@return boolean
function methods:is_live()
  return self.session ~= nil and self.session.format.terminal == true
end

---Prints a line, also without a terminal.
---@param text string
function methods:tell(text)
  self.print(("%s: %s\n"):format(self.label(), inspect.escape(text)))
end

---@private
function methods:summarize()
  local counts = {}
  for _, unit in ipairs(UNITS) do
    local count = self.omitted[unit]
    if count then
      counts[#counts + 1] = ("%d more %s%s"):format(count, unit, count == 1 and "" or "s")
    end
  end
  self.omitted = {}
  if counts[1] then
    self:tell("… and " .. table.concat(counts, ", "))
  end
end

---@private
function methods:tick()
  local arrived = self.arrived
  self.arrived = 0
  if self.flood_ticks and (arrived > CALM or self.is_held) then
    self.flood_ticks = self.flood_ticks + 1
    if self.flood_ticks % TICKS_IN_SUMMARY == 0 then
      self:summarize()
      self.rows = FLOODED
    end
  elseif self.flood_ticks or arrived == 0 then
    self:close()
  else
    self.rows = math.min(self.rows + CALM, BURST)
  end
end

---@private
---@param rows integer
function methods:count(rows)
  self.arrived = self.arrived + rows
  self.timer = self.timer or loop.timer(TICK, function() self:tick() end, TICK)
end

---@private
---@param text string
function methods:show(text)
  local owner, rows = self.owner, 1 + #text // COLUMNS
  owner.rows = owner.rows - rows
  owner:count(rows)
  self:tell(text)
end

---@private
---@param unit string
---@param count integer
---@param rows integer
function methods:omit(unit, count, rows)
  local owner = self.owner
  owner.omitted[unit], owner.flood_ticks = (owner.omitted[unit] or 0) + count, owner.flood_ticks or 0
  owner:count(rows)
end

---@private
---@param bytes string?
function methods:record(bytes)
  if self.session and self.session.on_shown then
    self.session.on_shown(self, bytes)
  end
end

---Shows the bytes that have arrived: text line by line, and anything else as a hex dump.
---@param bytes string
---@param is_binary? boolean  (default: judged by the bytes)
function methods:bytes(bytes, is_binary)
  if not self:is_live() then
    return
  end
  self:record(bytes)
  local owner, at = self.owner, 1
  if owner.rows > 0 and bytes == "" then
    self:show '""'
  elseif owner.rows > 0 and (is_binary or payloads.is_binary(bytes:sub(1, BURST * COLUMNS))) then
    local head = bytes:sub(1, owner.rows * payloads.ROW)
    for _, row in ipairs(payloads.hex(head, math.maxinteger)) do
      self:show(row)
    end
    at = #head + 1
  end
  while at <= #bytes and owner.rows > 0 do
    local last = math.min(bytes:find("\n", at, true) or #bytes, at + owner.rows * COLUMNS - 1)
    self:show((inspect.inspect(bytes:sub(at, last), WHOLE)))
    at = last + 1
  end
  if at <= #bytes then
    local count, _, lines = #bytes - at + 1, bytes:sub(at, at + CALM * COLUMNS):gsub("\n", "")
    self:omit("byte", count, math.max(lines, 1 + count // COLUMNS))
  end
end

---Prints a message that Redis has pushed.
---@param value any
function methods:push(value)
  self:record(nil)
  if not self:is_live() then
    self:tell((inspect.inspect(value, WHOLE)))
  elseif self.owner.rows > 0 then
    self:show((inspect.inspect(value, WHOLE)))
  else
    self:omit("message", 1, 1)
  end
end

---Shows an event, such as a close, after the bytes that came before it. Only a listener can have a flood of them.
---@param text string
function methods:notice(text)
  if not self:is_live() then
    return
  elseif self.owner == self then
    self:summarize()
    self:tell(text)
  elseif self.owner.rows > 0 then
    self:show(text)
  else
    self:omit("notice", 1, 1)
  end
end

---Shows the peer's certificate and the agreed parameters, if a connection has TLS.
---@param conn lunode.conn
function methods:certificate(conn)
  local tls = self:is_live() and conn:tls()
  if tls then
    local lines = certificate.handshake_lines(tls, conn:peer_certificate())
    loop.defer(function() -- the input assigns the client to its variable first
      for _, line in ipairs(lines) do
        self:notice(line)
      end
    end)
  end
end

---Ends a flood, and the timer.
function methods:close()
  if self.timer then
    self.timer:close()
  end
  self.timer, self.rows, self.flood_ticks = nil, BURST, nil
  self:summarize()
end

---@param print_text fun(text: string)
---@param session lunode.repl.session?
---@param label fun(): string
---@return lunode.repl.feed
function M.new(print_text, session, label)
  local self = setmetatable({
    print = print_text, session = session, label = label, rows = BURST, arrived = 0, omitted = {}, timer = nil,
  }, metatable)
  self.owner = self
  return self
end

return M
