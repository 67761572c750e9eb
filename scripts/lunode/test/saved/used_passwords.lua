-- Records the passwords that a session of `lunode repl` has really sent or received, for `save`. It reads values and
-- traffic, never source code. Text is only kept at first, because most sessions are never saved.

local authorization = require "lunode.http.authorization"
local secrets = require "lunode.repl.secrets"

local M = {}

local VALUE_COST = 256 -- bytes that each value counts in addition, so that a long loop soon ends the recording
local MIN_TOKEN = 8 -- bytes; a shorter token is a counter or a word

local PASSWORD_NAMES = { "passwords?$", "passwd$", "%f[%a]pwd?$", "%f[%a]pass$", "passphrase$", "secret$" }
local TOKEN_NAMES = { "token$", "api[_-]?key$", "authorization$", "cookie$" }
local REDIS_SETTINGS = { requirepass = true, masterauth = true }
local UNNAMED = {
  { "://[^/@:%s]*:([^/@%s]+)@", "the password in a URL" },
  { "rediss?://([^:@%s]+)@", "the password in a URL" },
  { "valkeys?://([^:@%s]+)@", "the password in a URL" },
  { "#(" .. ("%x"):rep(64) .. ")", "the hash in an ACL rule" },
  { "%f[%a]PASSWORD '([^']+)'", "the password in an SQL statement" },
  { "p\0\0\0.([ -~]+)\0", "the password for PostgreSQL" },
}
local STREAM_METHODS = {
  send = true, write = true, read = true, read_exactly = true, read_until = true, read_line = true, line = true,
  read_all = true,
}

---@class lunode.test.used_passwords
---@field size integer  bytes that are kept
---@field private purposes table<string, string>  by password
---@field private texts string[][]  each in its pieces
---@field private streams table<table, { sent: string[], received: string[] }>  by the link of a TCP client
local methods = {}
local metatable = { __index = methods, __name = "lunode.test.used_passwords" }

local function add(self, password, purpose)
  if math.type(password) or type(password) == "string" and password ~= "" then
    password = tostring(password)
    self.purposes[password] = self.purposes[password] or purpose
  end
end

local function matches_any(name, patterns)
  for _, pattern in ipairs(patterns) do
    if name:find(pattern) then
      return true
    end
  end
  return false
end

---Records the value of an option, a field or a header, if its name is that of a password.
---@param name string
---@param value string
---@return boolean is_password
function methods:note_field(name, value)
  local lower = name:lower()
  local is_token = #value >= MIN_TOKEN and matches_any(lower, TOKEN_NAMES)
  if not (is_token or REDIS_SETTINGS[lower] or matches_any(lower, PASSWORD_NAMES)) then
    return false
  elseif lower:find "authorization$" then
    local request = { headers = { authorization = value } } ---@type any
    local password = authorization.of(request)
    add(self, password, "the password or the token in " .. name)
    value = value:match "%S*$"
  end
  add(self, value, "the value of " .. name)
  return true
end

-- The words of a Redis command, of a line of a text protocol, or of an RPC.
local function note_command(self, words)
  local function word(i)
    return type(words[i]) == "string" and words[i]:lower() or ""
  end
  local command, last = word(1), #words
  if command == "service.auth" then
    add(self, words[2], "the password of service.auth")
  elseif command == "auth" and last > 1 then
    add(self, words[last], "the password of AUTH")
  elseif command == "login" and last == 3 or word(2) == "login" and last == 4 then -- IMAP has a tag
    add(self, words[last], "the password of LOGIN")
  end
  local has_option, has_rules = command == "hello" or command == "migrate", word(2) == "setuser"
  for i = 1, last do
    local option = word(i)
    if REDIS_SETTINGS[option] and word(2) ~= "get" then
      add(self, words[i + 1], "the value of " .. option)
    elseif has_option and option:find "^auth2?$" then
      local has_user = command == "hello" or option == "auth2"
      add(self, words[has_user and i + 2 or i + 1], "the password of " .. command:upper())
    elseif has_rules and option:find "^[<>#!]" then
      add(self, words[i]:sub(2), "a password of ACL SETUSER")
    end
  end
end

local function keep(self, pieces, text)
  if not pieces[1] then
    self.texts[#self.texts + 1] = pieces
  end
  pieces[#pieces + 1] = text
  self.size = self.size + VALUE_COST + #text
end

local function walk(self, value, name, seen)
  if type(value) == "string" then
    if not (name and self:note_field(name, value)) then
      keep(self, {}, value)
    end
  elseif type(value) == "table" and not seen[value] and not secrets.is_opaque(value) then
    seen[value], self.size = true, self.size + VALUE_COST
    if not getmetatable(value) then
      note_command(self, value)
    end
    for key, field in next, value do
      walk(self, field, type(key) == "string" and key or name, seen)
    end
  end
end

---Records a message, a result or options.
---@param value any
function methods:note(value)
  walk(self, value, nil, {})
end

---Records a call of one of the prompt's clients: before it starts, and again with its results.
---@param link lunode.repl.link
---@param name any  of the method
---@param arguments table  from table.pack
---@param results table?
function methods:note_call(link, name, arguments, results)
  local values = results or arguments
  local is_message = link.options.decoder and (name == "send" or name == "read" and not arguments[1])
  if link.kind ~= "tcp" or not STREAM_METHODS[name] or is_message then
    local is_command = not results and name ~= "call" and name ~= "notify"
    return self:note(is_command and { name, table.unpack(values, 1, values.n) } or values)
  end
  local is_sending = name == "send" or name == "write"
  if is_sending == (results ~= nil) then
    return
  end
  local stream = self.streams[link] or { sent = {}, received = {} }
  self.streams[link] = stream
  local removed = ""
  if name == "read_until" and type(arguments[1]) == "string" then
    removed = arguments[1]
  elseif name:find "line" then
    removed = "\r\n"
  end
  for _, bytes in ipairs(type(values[1]) == "table" and values[1] or { values[1] }) do
    if type(bytes) == "string" then
      keep(self, is_sending and stream.sent or stream.received, bytes .. removed)
    end
  end
end

-- ---------------------------------------------------------------- searching text

local function search_resp(self, text)
  for count, at in text:gmatch "%*(%d%d?)\r\n()" do
    local words = {}
    for i = 1, tonumber(count) do
      local length, start = text:match("^%$(%d%d?%d?%d?)\r\n()", at)
      if not length then
        break
      end
      words[i], at = text:sub(start, start + length - 1), start + length + 2
    end
    note_command(self, words)
  end
end

-- A header, the fields of a form or a query, and those of JSON. An input may have a value before its escaping.
local function search_fields(self, line)
  local header, rest = line:match "^([%w-]+): *(.+)"
  if header then
    self:note_field(header, rest)
  end
  for name, value in line:gmatch "%f[%w_]([%w_]+)=([^&;%s\"']+)" do
    if self:note_field(name, value) then
      self:note_field(name, require("lunode.net.url").unescape((value:gsub("+", " "))))
    end
  end
  local masked = line:gsub("\\.", "__") -- so that an escaped quote does not end a string
  for name, first, after in masked:gmatch '"([%w_-]+)"%s*:%s*"()[^"]*()"' do
    local value = line:sub(first, after - 1)
    if self:note_field(name, value) then
      local ok, decoded = pcall(require("lunode.json").decode, '"' .. value .. '"')
      self:note_field(name, ok and decoded or value)
    end
  end
end

-- A quoted word may contain spaces and escaped quotes. It stays as it was sent.
local function words_of(line)
  local words, masked = {}, line:gsub("\\.", "__")
  masked = masked:gsub('%f[%S]"([^"]*)"%f[%s\0]', function(inner)
    return " " .. ("_"):rep(#inner) .. " "
  end)
  for first, after in masked:gmatch '()[^%s"]+()' do
    words[#words + 1] = line:sub(first, after - 1)
  end
  return words
end

-- SASL's answers are base64. Returns how many lines later the password comes, if it is not on this one.
local function search_login(self, line)
  local words = words_of(line)
  local command = ("%s %s"):format(words[1], words[2]):upper()
  if command == "AUTH LOGIN" then
    return words[3] and 1 or 2
  elseif command == "AUTH PLAIN" and not words[3] then
    return 1
  elseif words[1] == "PASS" or command:find "^PASS " and #words == 2 then
    add(self, line:match "^%s*%a+ (.+)", "the password of PASS")
  elseif command ~= "AUTH TLS" then
    note_command(self, words)
  end
end

local function add_sasl(self, answer)
  add(self, answer, "the password of AUTH, in base64")
  local ok, decoded = pcall(require("lunode.base64").decode, answer)
  add(self, ok and decoded and decoded:match "[^\0]*$", "the password of AUTH")
end

local function search(self, text)
  search_resp(self, text)
  for _, form in ipairs(UNNAMED) do
    for password in text:gmatch(form[1]) do
      add(self, password, form[2])
    end
  end
  local lines_left = 0
  for line in text:gmatch "[^\r\n]+" do
    local answer = lines_left == 1 and line or line:match "^[Aa][Uu][Tt][Hh] [Pp][Ll][Aa][Ii][Nn] (%S+)"
    if answer then
      add_sasl(self, answer)
    end
    search_fields(self, line)
    lines_left = search_login(self, line) or lines_left - 1
  end
end

---@return table<string, string>  what each password was used for
function methods:all()
  for _, pieces in ipairs(self.texts) do
    search(self, table.concat(pieces))
  end
  return self.purposes
end

---@return lunode.test.used_passwords
function M.new()
  local streams = setmetatable({}, { __mode = "k" })
  return setmetatable({ size = 0, purposes = {}, texts = {}, streams = streams }, metatable)
end

return M
