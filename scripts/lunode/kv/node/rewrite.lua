-- CONFIG REWRITE: puts what CONFIG SET has changed into the file that `lunode kv --config` reads. That is Lua: a line
-- that sets a plain value is changed where it stands, and what has none is added at the end. All else stays.
local file = require "lunode.file"
local parameters = require "lunode.kv.node.parameters"
local sorted = require "lunode.sorted"

local M = {}

-- Parameters that have an option of another name, and the words that it takes.
local OPTIONS = { appendfsync = "sync", ["protected-mode"] = "protected", loglevel = "log_level" }
local LEVELS = { verbose = "debug", notice = "info", warning = "warn" }

---The parameters that `lunode kv` has another option for.
---@type table<string, string>  by name: the key in the file
M.OPTIONS = OPTIONS

---What --log-level calls the levels of Redis.
M.LEVELS = LEVELS

---Whether a text is Redis's own file, and none in Lua: each line has a name and its values, without a `=`.
---@param text string
---@return boolean
function M.is_of_redis(text)
  local found, is_quoted = false, true
  for line in text:gmatch "[^\r\n]+" do
    if line:find "^%s*[%a][%w_-]*%s+[^%s=]" or line:find "^%s*requirepass%s+=[^%s\"']+%s*$" then
      found, is_quoted = true, is_quoted and line:find "^%s*[%w_-]+%s+[\"']" and not line:find "^%s*return"
    elseif line:find "^%s*[^#%s]" then
      return false
    end
  end
  -- `requirepass "word"` is also a call in Lua, but a config file has no functions.
  return found and is_quoted and true or not load(text, "=it", "t", {})
end

local PLAIN = { '"[^"\\]*"', "'[^'\\]*'", "%-?[%d.]+", "true", "false" }

-- What stands behind a plain value: no more than a comment.
local function behind_plain(text)
  for _, plain in ipairs(PLAIN) do
    local rest = text:match("^" .. plain .. "(.*)$")
    if rest and (rest:find "^%s*;?%s*$" or rest:find "^%s*;?%s*%-%-") then
      return rest
    end
  end
end

-- The last line that sets a key counts.
local function set(lines, key, value)
  for i = #lines, 1, -1 do
    local start, old = lines[i]:match("^(%s*" .. key .. "%s*=%s*)(.*)$")
    local rest = old and behind_plain(old)
    if rest then
      lines[i] = start .. value .. rest
      return
    elseif old then
      break
    end
  end
  lines[#lines + 1] = key .. " = " .. value
end

-- A start takes an empty or nil password for a mistake, so the setting has to go. A comment keeps the file from being
-- empty, which a start refuses too.
---@param lines string[]
---@return boolean ok  false if the file has the password in more than a plain line
local function remove_password(lines)
  for i, line in ipairs(lines) do
    local old = line:match "^%s*requirepass%s*=%s*(.*)$"
    local rest = old and behind_plain(old)
    if rest then
      lines[i] = "-- CONFIG REWRITE has removed requirepass" .. rest
    elseif line:find "%f[%w_]requirepass[\"'%]%s]*=" and not line:find "^%s*%-%-" then
      return false
    end
  end
  return true
end

-- The same in Redis's own file: a line for each, in the place of all that there are.
local function apply_to_redis(text, names, changed, users)
  local lines, places = {}, {}
  for line in text:gsub("%s+$", ""):gsub("[^\n]$", "%0\n"):gmatch "([^\n]*)\n" do
    local name = (line:match "^%s*([%a][%w-]*)" or ""):lower()
    local is_old = changed[name] or users and name == "user"
    if not is_old or not places[name] then
      lines[#lines + 1] = line
      places[name] = #lines
    end
  end
  local function put(name, new)
    lines[places[name] or #lines + 1] = new
  end
  for _, name in ipairs(names) do
    local value = changed[name]
    local is_plain = name == "client-output-buffer-limit" or value:find "^[%w_./:@-]+$"
    put(name, name .. " " .. (is_plain and value or ('"%s"'):format(value:gsub('["\\]', "\\%0"):gsub("\n", "\\n"))))
  end
  if users then
    put("user", table.concat(users, "\n"))
  end
  return table.concat(lines, "\n") .. "\n"
end

---@param text string  of the file
---@param changed table<string, string>  values by the names of parameters
---@param users? string[]  lines of Redis's own file that say who there is
---@return string? text
---@return string? err  it would be no config file any more
function M.apply(text, changed, users)
  local names = sorted.keys(changed)
  if M.is_of_redis(text) then
    return apply_to_redis(text, names, changed, users)
  end
  local lines = {}
  for line in text:gsub("%s+$", ""):gsub("[^\n]$", "%0\n"):gmatch "([^\n]*)\n" do
    lines[#lines + 1] = line
  end
  for _, name in ipairs(names) do
    local key = OPTIONS[name] or name:gsub("-", "_")
    local value = ("%q"):format(name == "loglevel" and LEVELS[changed[name]] or changed[name]):gsub("\\\n", "\\n")
    if name ~= "requirepass" or changed[name] ~= "" then
      set(lines, key, value)
    elseif not remove_password(lines) then
      return nil, "requirepass is not a plain value on a line of its own: remove it from the file yourself"
    end
  end
  text = table.concat(lines, "\n") .. "\n"
  local chunk, err = load(text, "=it", "t", {})
  return chunk and text, err and "settings cannot be appended after its `return`: set values without `return`"
end

---@param node lunode.kv.node
---@param on_end fun(err: string?)
function M.rewrite(node, on_end)
  local path, changed = node.config_file, {}
  for name in next, node.settings.changed do
    changed[name] = parameters.parameters[name].get(node)
  end
  local users = not node.aclfile and node.acl:list() or nil -- else they are in that file
  local password = users and node.requirepass
  if password and not require("lunode.acl.check").is_right(node.acl:find "default", password) then
    changed.requirepass = "" -- ACL SETUSER has replaced it; a file with both passwords would be refused
  end
  for i, user in ipairs(users or {}) do
    users[i] = require("lunode.acl.file").line(user):gsub("%S+", function(word)
      return word:find "[\"']" and '"' .. word:gsub('["\\]', "\\%0") .. '"'
    end)
  end
  file.read(path, { callback = function(text, err)
    if text then
      text, err = M.apply(text, changed, users)
    end
    if not text then
      return on_end(err)
    end
    file.write(path, text, { mode = "0600", callback = function(_, why) -- it may have a password
      on_end(why)
    end })
  end })
end

return M
