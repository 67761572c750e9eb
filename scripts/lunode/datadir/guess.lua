-- The kind of a data directory without the note of a member. A backup or a standalone node has a row that only its kind
-- writes. Only for a member whose note is lost or missing is it a guess, as its script may write any row.

local format = require "lunode.node.store_format"
local kv_text = require "lunode.datadir.kinds.kv_text"
local log = require "lunode.log"
local machine_backup = require "lunode.raft.admin.machine_backup"
local marks = require "lunode.runtime.marks"
local msgpack = require "lunode.msgpack"
local parts = require "lunode.datadir.parts"
local posix = require "lunode.posix"
local service_followed = require "lunode.service.backup.followed"
local show = require "lunode.datadir.show"

local function is_service(rows)
  local code = msgpack.decode(rows:get "c" or "") -- the script's name, its source and its modules
  return type(code) == "table" and type(code[1]) == "string" and type(code[2]) == "string"
    and type(code[3]) == "table"
end

local function from_rows(rows, is_member)
  if tonumber(rows:get(marks.FORMAT_ROW) or "") then -- first, as only kv lets a script write rows without a prefix
    return "kv"
  elseif not is_member and format.identity(rows) then
    return "custom"
  elseif is_service(rows) then
    return "service"
  elseif not is_member and machine_backup.header(rows) then
    return "machine"
  end
end

-- A script's bytes may parse as kv commands, so a member is certain to be kv only if it has logged its address.
local function from_entry(entry, must_be_certain)
  local is_kv = false
  local is_valid = kv_text.commands(entry, function(name)
    is_kv = is_kv or name == "\0member" or not must_be_certain
  end)
  if is_valid and is_kv then
    return "kv"
  elseif service_followed.is_command(entry.payload) then
    return "service"
  end
end

---@param dir string
---@param rows lunode.store_handle?  with the data; nil if they are not open, so that nothing is copied
---@param is_member boolean
---@return string kind
---@return boolean? is_default  no row or entry has confirmed it
return function(dir, rows, is_member)
  local path = posix.realpath(dir) or dir
  if parts.is_part(dir) or parts.is_part(path) then
    if is_member or path:find "raft$" then
      return "machine"
    end
    return "custom", true
  end
  local kind = rows and from_rows(rows, is_member)
  if not kind then -- the store of a node that was killed early is still empty
    pcall(log.check, dir .. "/log", function(found)
      if show.is_command(found) then
        kind = from_entry(found, rows ~= nil and is_member)
      end
      assert(not kind) -- only an error ends the reading
    end)
  end
  if kind then
    return kind
  elseif is_member then
    return "machine"
  end
  return "kv", true
end
