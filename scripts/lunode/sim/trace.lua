-- What has happened in a world: the last records, a hash over all of them, and the transcript that people read.
-- Decides nothing, and builds no text before somebody asks for it.
--
-- A record is a table: t (virtual seconds), kind, node (a name; nil: the world), and what the kind has beside.

local collections = require "lunode.util.collections"
local decoded = require "lunode.sim.report.decoded"
local escapes = require "lunode.util.escapes"
local fields = require "lunode.sim.fields"
local hash = require "lunode.hash"
local msgpack = require "lunode.msgpack"
local suggest = require "lunode.errors.suggest"

local hash_of = hash.of

-- The log of a plain script is for people. Specs compare hashes, records and transcripts, which must not depend on it,
-- so it has a ring of its own.
local LOG = "log"

local M = { LOG = LOG }

local FIELDS = 10 -- of a message's record

---One event in a world's trace.
---@class lunode.sim.record
---@field t number      virtual time
---@field kind string   "boot", "print", "send", "deliver", "connect", "close", "fault", …
---@field node? string  the node of the event; nil for an event of the world
---@field text? string  a description
---@field id? integer  message id, shared by the "send" and "deliver" records
---@field from? string  the sender of a message
---@field to? string  its receiver
---@field conn? integer  the number of its connection
---@field bytes? integer  its size
---@field data? string  its contents
---@field message? string  the messages that it completes, as text, if its connection has a protocol
---@field types? string[]  the `type` of each of those
---@field malformed? string  why that protocol cannot decode it
---@field fault? string|integer
---@field phase? "begin"|"end"
---@field nodes? string[]
---@field loss? string  the data that a "disk" record has lost; the trace's hash does not cover it
---@field is_unread? boolean  in a report: the message has arrived, but its connection was closed before it was read

---@class lunode.sim.trace
---@field limit integer   how many records are kept
---@field count integer   how many there were, without those of the kind LOG
---@field private logged integer  how many had that kind
---@field private log_ring { record: lunode.sim.record, after: integer }[]  `after` is the value of `count` at the time
---@field hash integer
---@field view table?  the metatable that gives records their `message`; see lunode.sim.net.wires
---@field keeps_changes boolean?  the disks keep theirs for a report: see lunode.sim.file_history
---@field shows_unread boolean?  `records` sets `is_unread`
---@field private unread table<string, integer>  bytes, by connection and receiver
---@field private first integer  position of the oldest that is kept
local methods = {}
local metatable = { __index = methods, __name = "lunode.sim.trace" }

---@param limit integer
---@return lunode.sim.trace
function M.new(limit)
  return setmetatable({
    limit = limit, count = 0, hash = 0, ring = {}, messages = {}, next_message = 0, subscribers = nil, unread = {},
    logged = 0, log_ring = {},
  }, metatable)
end

---@return lunode.sim.record[] list  each record from now on is appended to it
function methods:subscribe()
  local list = {}
  self.subscribers = self.subscribers or {}
  self.subscribers[list] = true
  return list
end

---@param list lunode.sim.record[]
function methods:unsubscribe(list)
  self.subscribers[list] = nil
  self.subscribers = next(self.subscribers) and self.subscribers or nil
end

---@param record lunode.sim.record
function methods:add(record)
  local limit, nodes = self.limit, record.nodes
  if record.kind == LOG then
    self.logged = self.logged + 1
    if limit > 0 then
      self.log_ring[(self.logged - 1) % limit + 1] = { record = record, after = self.count }
    end
  else
    self.count = self.count + 1
    self.hash = hash_of(self.hash, record.t, record.kind, record.node, record.text, record.id, record.from, record.to,
      record.conn, record.bytes, record.data, record.fault, record.phase, nodes and table.concat(nodes, " "))
    if limit > 0 then
      self.ring[(self.count - 1) % limit + 1] = record
    end
  end
  if self.subscribers then
    for list in pairs(self.subscribers) do
      list[#list + 1] = record
    end
  end
end

---As add, for a message that is sent, arrives or is lost: most records are that, so their fields are kept in one
---flat list, and the ring has their position in it.
---@param t number
---@param kind "send"|"deliver"|"lost"
---@param node string
---@param id integer
---@param conn integer
---@param from string
---@param to string
---@param bytes integer
---@param data string|nil
---@param text string|nil
function methods:add_message(t, kind, node, id, conn, from, to, bytes, data, text)
  if self.subscribers then
    return self:add(setmetatable({
      t = t, kind = kind, node = node, text = text, id = id, from = from, to = to, conn = conn, bytes = bytes,
      data = data,
    }, self.view))
  end
  local count, limit = self.count + 1, self.limit
  self.count = count
  self.hash = hash_of(self.hash, t, kind, node, text, id, from, to, conn, bytes, data, nil, nil, nil)
  if limit > 0 then
    local m, i = self.messages, self.next_message
    self.ring[(count - 1) % limit + 1], self.next_message = i, (i + FIELDS) % (limit * FIELDS)
    m[i + 1], m[i + 2], m[i + 3], m[i + 4], m[i + 5] = t, kind, node, id, conn or false
    m[i + 6], m[i + 7], m[i + 8], m[i + 9], m[i + 10] = from, to, bytes, data or false, text or false
  end
end

local function message_at(m, i, view)
  return setmetatable({
    t = m[i + 1], kind = m[i + 2], node = m[i + 3], id = m[i + 4], conn = m[i + 5] or nil, from = m[i + 6],
    to = m[i + 7], bytes = m[i + 8], data = m[i + 9] or nil, text = m[i + 10] or nil,
  }, view)
end

-- A node that waits for its disk goes on at a later time within the same event, so what it does then is recorded before
-- what happens to others meanwhile. By insertion, which is stable, and quick where little is out of order.
local function sort_by_time(list)
  for i = 2, #list do
    local record, k = list[i], i
    while k > 1 and list[k - 1].t > record.t do
      list[k], k = list[k - 1], k - 1
    end
    list[k] = record
  end
end

-- `next_log` is the number of the first record of the kind LOG that may be included.
local function collect(self, after, next_log)
  local list, count, limit = {}, self.count, self.limit
  local first = math.max(after, count - limit) + 1
  for i = first, count + 1 do
    while next_log <= self.logged and self.log_ring[(next_log - 1) % limit + 1].after < i do
      local item = self.log_ring[(next_log - 1) % limit + 1]
      list[#list + 1] = item.after + 1 >= first and item.record or nil
      next_log = next_log + 1
    end
    if i <= count then
      local record = self.ring[(i - 1) % limit + 1]
      list[#list + 1] = type(record) == "number" and message_at(self.messages, record, self.view) or record
    end
  end
  sort_by_time(list)
  return self.shows_unread and self:mark_unread(list) or list
end

---The records that are kept, in the order of their times.
---@param after? integer  a value that `count` has had: only the records that were added since
---@return lunode.sim.record[]
function methods:records(after)
  return collect(self, after or 0, self.logged + 1)
end

---The same, with the log of plain scripts.
---@return lunode.sim.record[]
function methods:all_records()
  return collect(self, 0, math.max(0, self.logged - self.limit) + 1)
end

---@return integer  how many records there were, with the log of plain scripts
function methods:total()
  return self.count + self.logged
end

---The last bytes that a connection has delivered to a node will never be read. This changes no record and no hash.
---@param conn integer
---@param node string
---@param bytes integer
function methods:note_unread(conn, node, bytes)
  local key = conn .. " " .. node
  self.unread[key] = (self.unread[key] or 0) + bytes
end

---Sets `is_unread` of the messages of which no byte was read.
---@param records lunode.sim.record[]  up to the latest one
---@return lunode.sim.record[] records
function methods:mark_unread(records)
  local left = collections.merge({}, self.unread)
  for i = #records, 1, -1 do
    local record = records[i]
    local key = record.kind == "deliver" and record.conn and record.data and record.conn .. " " .. record.node
    if left[key] then
      left[key] = left[key] - #record.data
      record.is_unread = left[key] >= 0 or nil
    end
  end
  return records
end

---Whether two records are the same one. `records` makes a new table for a message each time.
---@param a lunode.sim.record
---@param b lunode.sim.record
---@return boolean
function M.is_same(a, b)
  return a == b or a.id ~= nil and a.id == b.id and a.kind == b.kind and a.t == b.t
end

-- ---------------------------------------------------------------- the transcript

local SHOWN = 60 -- bytes of a message
local escape = escapes.new("\\x%02x", { ["\n"] = "\\n", ["\r"] = "\\r", ['"'] = '\\"' })

local function quote(data)
  return escapes.quote(data:sub(1, SHOWN), escape) .. (#data > SHOWN and " …" or "")
end

M.quote = quote

local function count_bytes(record)
  local bytes = record.bytes or record.data and #record.data
  return bytes and (" %d B"):format(bytes) or ""
end

local describe = {
  send = function(record)
    return ("-> %s%s%s"):format(record.to or "?", record.id and " #" .. record.id or "", count_bytes(record))
  end,
  deliver = function(record)
    return ("%s %s%s%s"):format(record.is_unread and "never read, from" or "<-", record.from or "?",
      record.id and " #" .. record.id or "", count_bytes(record))
  end,
  fault = function(record)
    local whom = record.nodes and #record.nodes > 0 and " (" .. table.concat(record.nodes, ", ") .. ")" or ""
    return (record.phase == "end" and "ends: " or "fault: ") .. (record.text or tostring(record.fault)) .. whom
  end,
}

---One record as people read it, without time and node.
---@param record lunode.sim.record
---@return string
function M.describe(record)
  local special = describe[record.kind]
  local text
  if special then
    text = special(record)
    if record.kind ~= "fault" and record.text then
      text = text .. " " .. record.text
    end
  else
    text = record.kind .. (record.text and record.text ~= "" and " " .. record.text or "")
    if not record.text and (record.from or record.to) then
      text = ("%s %s -> %s"):format(text, record.from or "?", record.to or "?")
    end
  end
  if record.loss then
    text = ("%s: %s"):format(text, record.loss)
  end
  if record.conn then
    text = ("%s [conn %s]"):format(text, record.conn)
  end
  if record.data then
    text = text .. " " .. (record.message or decoded.text(record.data) or quote(record.data))
  end
  if record.malformed then
    text = ("%s (not decoded: %s)"):format(text, record.malformed)
  end
  return text
end

---Whether a record's text or data contains a string. "v1" is not found in "v12".
---@param record lunode.sim.record
---@param needle string
---@return boolean
function M.carries(record, needle)
  local pattern = needle:gsub("%p", "%%%0") .. (needle:find "%d$" and "%f[%D]" or "")
  local bytes = record.data or record.loss or record.text or ""
  -- In MessagePack, the byte after a string may look like a digit.
  return bytes:find(pattern) ~= nil or bytes:find(msgpack.encode(needle), 1, true) ~= nil
end

local function is_wanted(record, nodes, kinds)
  return (not nodes or not record.node or nodes[record.node] or nodes[record.from] or nodes[record.to] or false)
    and (not kinds or kinds[record.kind] or false)
end

---One string for each of some records, in columns.
---@param records lunode.sim.record[]
---@param first integer
---@param last integer
---@return string[]
function M.lines(records, first, last)
  local lines, width = {}, 1
  for i = first, last do
    width = math.max(width, utf8.len(records[i].node or "*") or #records[i].node)
  end
  for i = first, last do
    local record = records[i]
    local node = record.node or "*"
    local padding = (" "):rep(width - (utf8.len(node) or #node))
    lines[#lines + 1] = ("%12.6f  %s%s  %s"):format(record.t, node, padding,
      (M.describe(record):gsub("\n%s*", "\n" .. (" "):rep(width + 16) .. "  ")))
  end
  return lines
end

---The transcript: a line a record, in columns: virtual time, node, event.
---`last`: only so many; `nodes`: only of these, and of the world; `kinds`: only these.
---@param options? {last: integer?, nodes: string[]?, kinds: string[]?}
---@param has_log? boolean  also without `kinds`
---@return string  lines; where records were left out, the first one says so
function methods:format(options, has_log)
  options = options or {}
  suggest.check("world:trace", options, { "kinds", "last", "nodes" }, 2)
  local nodes = options.nodes and collections.set_of(fields.list("world:trace: nodes", options.nodes, 2) or {})
  local kinds = options.kinds and collections.set_of(fields.list("world:trace: kinds", options.kinds, 2) or {})
  local wanted, shows_log = {}, has_log or kinds and kinds[LOG]
  local records = shows_log and self:all_records() or self:records()
  local count = shows_log and self:total() or self.count
  for _, record in ipairs(records) do
    if is_wanted(record, nodes, kinds) then
      wanted[#wanted + 1] = record
    end
  end
  local first = options.last and math.max(1, #wanted - options.last + 1) or 1
  local lines = M.lines(wanted, first, #wanted)
  if first > 1 or count > #records then
    table.insert(lines, 1, ("… %d earlier records"):format(count - (#wanted - first + 1)))
  end
  lines[#lines + 1] = ""
  return table.concat(lines, "\n")
end

return M
