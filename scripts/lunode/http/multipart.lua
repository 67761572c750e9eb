-- Parses multipart/form-data (RFC 7578), which browsers send for forms with files. Needs the whole body in memory.

local urls = require "lunode.http.url"

local M = {}

---@class lunode.http.upload
---@field filename string  as the client sent it: do not use it as a path
---@field content_type string?
---@field body string

---The parameters of a header value such as `form-data; name="a"`. As in HTML, a backslash is not an escape.
---@param value string
---@return table<string, string>  by lower-case name
local function parameters(value)
  local found, position = {}, value:find(";", 1, true)
  while position do
    local name, text, after = value:match('^;%s*([%w*_-]+)="([^"]*)"%s*()', position)
    if not name then
      name, text, after = value:match("^;%s*([%w*_-]+)=([^;%s]*)%s*()", position)
    end
    if name then
      found[name:lower()] = text
    end
    position = after
  end
  return found
end

---@param head string
---@return table<string, string>  by lower-case name
local function parse_headers(head)
  local headers = {}
  for line in head:gmatch "[^\r\n]+" do
    local name, value = line:match "^([^:]+):%s*(.*)$"
    if name then
      headers[name:lower()] = value
    end
  end
  return headers
end

---@param body string
---@param content_type string  the header, which names the boundary
---@return table<string, string>? values  nil if the body is malformed
---@return table<string, string[]>|string lists  or the error
---@return table<string, lunode.http.upload[]>? files
function M.parse(body, content_type)
  local boundary = parameters(content_type).boundary or ""
  if #boundary < 1 or #boundary > 70 then
    return nil, "Content-Type names no boundary of 1 to 70 characters"
  end
  local text, delimiter = "\r\n" .. body, "\r\n--" .. boundary
  local values, lists, files = {}, {}, {}
  local _, last = text:find(delimiter, 1, true)
  while last and text:sub(last + 1, last + 2) ~= "--" do
    local stop, next_last = text:find(delimiter, last + 1, true)
    if not stop then
      break
    end
    local head, content = text:sub(last + 1, stop - 1):match "^(.-)\r\n\r\n(.*)$"
    local headers = parse_headers(head or "")
    local field = parameters(headers["content-disposition"] or "")
    if not field.name then
      return nil, "a part has no name"
    elseif field.filename then
      files[field.name] = files[field.name] or {}
      table.insert(files[field.name], {
        filename = field.filename, content_type = headers["content-type"], body = content,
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
