-- Parses multipart/form-data (RFC 7578), which browsers send for forms with files. Needs the whole body in memory.

local urls = require "lunode.net.url"

local M = {}

---A file in a multipart form.
---@class lunode.http.upload
---@field filename string  as the client sent it: do not use it as a path
---@field content_type string?  as the client sent it
---@field body string  the file's contents

-- These bound the work on a form's headers, which is done in Lua.
local MAX_PARAMETERS = 16 -- of one header
local HEAD_BYTES, SPARE_HEAD_BYTES = 200, 64 << 10 -- of headers: for each permitted field, and in addition

---The parameters of a header value such as `form-data; name="a"`. curl and Go escape a quote or a backslash with a
---backslash (RFC 2183). Browsers write a quote as %22 and leave backslashes alone, even one at the end of a string.
---@param value string
---@return table<string, string>  by lower-case name; empty if there are too many
local function parameters(value)
  local found, position = {}, value:find(";", 1, true)
  local masked = value:find("\\", 1, true) and value:gsub('\\["\\]', "..") or value
  for _ = 0, MAX_PARAMETERS do
    local name, from = value:match("^;%s*([%w*_-]+)%s*=%s*()", position or #value + 1)
    if not name then
      return found
    end
    local stop, after = masked:match('^"[^"]*()"%s*()%f[;\0]', from)
    local text = stop and value:sub(from + 1, stop - 1):gsub('\\(["\\])', "%1")
    if not text then
      text, after = value:match('^"([^"]*)"%s*()', from)
    end
    if not text then
      text, after = value:match("^([^;%s]*)%s*()", from)
    end
    found[name:lower()], position = text:gsub("%%22", '"'), after
  end
  return {}
end

---@param head string  starts with a line break
---@param name string  in lower case
---@return string? value
local function header(head, name)
  local _, last = head:lower():find("\n" .. name .. ":", 1, true)
  return last and head:match("^[ \t]*([^\r\n]*)", last + 1)
end

---@param body string
---@param content_type string  the header, which names the boundary
---@param max_fields integer
---@return table<string, string>? values  nil if the body is malformed or exceeds `max_fields`
---@return table<string, string[]>|string|nil lists  or what is malformed
---@return table<string, lunode.http.upload[]>? files
function M.parse(body, content_type, max_fields)
  local boundary = parameters(content_type).boundary or ""
  if #boundary < 1 or #boundary > 70 then
    return nil, "Content-Type names no boundary of 1 to 70 characters"
  end
  local text, delimiter = "\r\n" .. body, "\r\n--" .. boundary
  local values, lists, files = {}, {}, {}
  local fields_left, bytes_left = max_fields, max_fields * (HEAD_BYTES + 0.0) + SPARE_HEAD_BYTES
  local _, last = text:find(delimiter, 1, true)
  while last and text:sub(last + 1, last + 2) ~= "--" do
    local stop, next_last = text:find(delimiter, last + 1, true)
    if not stop then
      break
    end
    local blank = text:find("\r\n\r\n", last + 1, true) or stop
    local head, content = blank + 4 <= stop and text:sub(last + 1, blank - 1) or "", text:sub(blank + 4, stop - 1)
    fields_left, bytes_left = fields_left - 1, bytes_left - #head
    if fields_left < 0 or bytes_left < 0 then
      return nil
    end
    local field = parameters(header(head, "content-disposition") or "")
    if not field.name then
      return nil, ("a part has no name, or more than %d parameters"):format(MAX_PARAMETERS)
    elseif field.filename then
      files[field.name] = files[field.name] or {}
      table.insert(files[field.name], {
        filename = field.filename, content_type = header(head, "content-type"), body = content,
      })
    else
      urls.add_field(values, lists, field.name, content)
    end
    last = next_last
  end
  if not last or text:sub(last + 1, last + 2) ~= "--" then
    return nil, "the closing boundary is missing"
  end
  return values, lists, files
end

return M
