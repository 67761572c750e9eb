-- Core's messages as bytes and back. Believes no peer: what is not a message comes out as one that core refuses.
--
--   {"message", fields, entries, name}
--
-- fields: the message without `entries`, `from` and `to`, which the connection knows. entries: {term, type, payload,
-- term, type, payload, …}, as their indexes follow from the message. name: of the snapshot that went before it.

local msgpack = require "lunode.msgpack"

local M = {}

local NULL = msgpack.null

-- Peers that keep up are sent the same list: its flat form is made once.
local flat_of = setmetatable({}, { __mode = "k" })

local function flatten(entries)
  local flat = flat_of[entries]
  if not flat then
    flat = { nil, nil, nil }
    for i = 1, #entries do
      local entry = entries[i]
      flat[3 * i - 2] = entry.term
      flat[3 * i - 1] = entry.type
      flat[3 * i] = entry.payload
    end
    flat_of[entries] = flat
  end
  return flat
end

---@param message table  becomes the fields of the frame
---@param name? string
---@return table frame
function M.frame(message, name)
  local entries = message.entries
  message.entries, message.from, message.to = nil, nil, nil
  return { "message", message, entries and flatten(entries) or NULL, name or NULL }
end

local function entries_of(flat, prev_index)
  if type(flat) ~= "table" or math.type(prev_index) ~= "integer" then
    return nil
  end
  local entries = { nil }
  for i = 1, #flat, 3 do
    local at = i // 3 + 1
    entries[at] = { index = prev_index + at, term = flat[i], type = flat[i + 1], payload = flat[i + 2] }
  end
  return entries
end

---@param frame any[]  its fields become the message
---@param from string
---@param to string
---@return table?
function M.decode(frame, from, to)
  local message = frame[2]
  if type(message) ~= "table" then
    return nil
  end
  message.from, message.to = from, to
  message.entries = message.type == "append" and entries_of(frame[3], message.prev_index) or nil
  return message
end

return M
