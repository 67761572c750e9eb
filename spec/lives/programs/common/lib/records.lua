-- The stored form of a text: ["text"] in shape 1, and {"text":"text"} in shape 2.

local json = require "dkjson"

local M = {}

local FIELDS = { 1, "text" }

function M.encode(text, shape)
  return json.encode { [FIELDS[shape]] = text }
end

function M.decode(record, shape)
  return record and assert(json.decode(record)[FIELDS[shape]], "the record has another shape")
end

---From shape 1 to 2. It fails for a record that is converted already.
function M.convert(record)
  return M.encode(M.decode(record, 1), 2)
end

---@return string record, integer length
function M.append(record, text, shape)
  local old = M.decode(record, shape) or ""
  return M.encode(old .. text, shape), #old + #text
end

return M
