-- `save` in `lunode repl`: records the inputs, and writes a spec that repeats them against the same peers.

local credentials = require "lunode.test.saved.credentials"
local process_secrets = require "lunode.util.secrets"
local saved = require "lunode.test.saved.session"
local saved_arrivals = require "lunode.test.saved.arrivals"
local secrets = require "lunode.repl.secrets"
local used_passwords = require "lunode.test.saved.used_passwords"

local M = {}

local MAX_RECORDED = 16 << 20 -- bytes of inputs, results and traffic
local MAX_RESULT = 64 << 10 -- bytes; a larger result is not compared
local ENTRY_COST = 64 -- bytes that each input, and each value in a result, counts in addition
local READ = ":read%s*%(%s*%)"

-- A person sees a connection arrive before using it. It may have come from another program, so a timeout is no failure.
local AWAIT_CONNECTION = "task.with_timeout(%g, function() while not %s[%d] do task.sleep(0.01) end end)"

local SPEC = [[
it("replays a session of `lunode repl`", function()
  local assert = assert
%s  local _ENV <close> = require("lunode.test").prompt()
%s
end)
]]

local SECRET = '  local %s = os.getenv "%s" or error %q\n'

local function metafield(value, name)
  local meta = debug.getmetatable(value)
  return meta and rawget(meta, name)
end

local function is_object(value)
  if type(value) ~= "table" then
    return type(value) == "userdata"
  end
  local name = metafield(value, "__name")
  return name and not tostring(name):find "^lunode%.msgpack" or metafield(value, "__tostring")
    or metafield(value, "__text")
end

-- Copies data, and counts its bytes in `used`, which exceeds MAX_RESULT unless the copy is complete.
local function copy(value, used)
  used.bytes = used.bytes + ENTRY_COST + (type(value) == "string" and #value or 0)
  if is_object(value) then
    used.bytes = math.huge
  elseif type(value) == "table" then
    local fields = {}
    for key, field in next, value do
      if used.bytes > MAX_RESULT then
        break
      end
      fields[copy(key, used)] = copy(field, used)
    end
    return fields
  end
  return value
end

-- Keeps results that are small data. Later inputs may change them, and most sessions are never saved.
local function keep(entry, values)
  local used = { bytes = 0 }
  local kept = copy(values, used)
  if values.n > 0 and used.bytes <= MAX_RESULT then
    entry.values, entry.size = kept, used.bytes
  end
end

-- A person reads after the whole reply has arrived. A spec is faster, so it must wait for as many bytes.
local function with_sizes(code, sizes)
  if #sizes == 0 then
    return code
  end
  local _, count = code:gsub(READ, "")
  local at = 0
  return count ~= #sizes and code or code:gsub(READ, function()
    at = at + 1
    return sizes[at] and (":read(%d)"):format(sizes[at]) or nil
  end)
end

local function is_expression(code)
  return load("return " .. code) ~= nil
end

local function is_response(value)
  return metafield(value, "__name") == "lunode.http.response"
end

local function entry_of(session, code, outcome)
  local entry = { code = with_sizes(session.replay.source or code:gsub("^%s*=", ""), session.replay.sizes) }
  if outcome.status ~= "ok" then
    entry.err = outcome.text
    return entry
  end
  local values = session.results
  entry.sets_last = values.n > 0
  entry.variable = entry.code:match "^%s*([%a_][%w_]*)%s*=[^=]"
  local response = entry.variable and rawget(session.env, entry.variable) or is_expression(entry.code) and values[1]
  if is_response(response) then
    entry.status, values = response.status, table.pack(response.body) -- the headers have the date
  end
  keep(entry, values)
  return entry
end

local function statement(entry, passwords)
  if entry.err and secrets.is_likely(entry.code) then -- it may have failed before it could use its password
    return "-- a failed input that may contain a password is left out"
  end
  local code = passwords:replace(entry.code)
  local can_save_values = entry.values and not passwords:occur_in(entry.values)
  local expected = can_save_values and saved.literal(entry.values) or nil
  if entry.err and passwords:occur_in(entry.err) and saved.statement(code, entry.err) then
    return ("assert.has_error(function() %s%s end)"):format(is_expression(code) and "return " or "", code)
  elseif entry.err or not (entry.status or entry.is_used and is_expression(code)) then
    return saved.statement(code, entry.err, expected)
  end
  local name = entry.variable or "_"
  local lines = { entry.variable and saved.statement(code) or "_ = " .. code }
  lines[2] = entry.status and ("assert.equal(%d, %s.status)"):format(entry.status, name)
  if expected then
    lines[#lines + 1] = ("assert.same((%s)[1], %s)"):format(expected, entry.status and name .. ".body" or name)
  end
  return table.concat(lines, "\n  ")
end

local function passwords_of(entries, used)
  for _, entry in ipairs(entries) do
    used:note(entry.values)
    credentials.each_assignment(entry.code or "", function(name, value)
      used:note_field(name, value)
    end)
  end
  return credentials.new(used:all())
end

local function text_of(entries, files, passwords)
  local lines, variables = {}, {}
  for i, file in ipairs(files) do
    lines[i] = ('  assert(loadfile(%q, "t", _ENV))()'):format(file)
  end
  for _, entry in ipairs(entries) do
    local line = entry.code and statement(entry, passwords) or entry.comment
    lines[#lines + 1] = line and "  " .. line
  end
  local body = table.concat(lines, "\n")
  local split = passwords:find_split(body)
  if split then
    error(("save: %s occurs in pieces, which cannot be left out; send and read it as one string"):format(split), 0)
  end
  for i, variable in ipairs(passwords.variables) do
    variables[i] = SECRET:format(variable.name, variable.name, ("set %s to %s"):format(variable.name, variable.purpose))
  end
  return SPEC:format(table.concat(variables), body)
end

-- That a `send` returns true says nothing about the peer.
local function asserts_result(text)
  for line in text:gmatch "\n  (assert%.[se][^\n]*)" do
    local method = line:match "^assert%.same%({ true }, { [%w_.%[%]]+:([%w_]+)"
    if method ~= "send" and method ~= "write" then
      return true
    end
  end
  return false
end

local function save(session, path, entries, files, used, missed)
  local passwords = passwords_of(entries, used)
  local text = text_of(entries, files, passwords)
  session.print(saved.write(path, text))
  for _, variable in ipairs(passwords.variables) do
    session.print(("set %s to %s\n"):format(variable.name, variable.purpose))
  end
  local notes = {}
  if secrets.is_likely(text) then
    notes[#notes + 1] = "only the passwords of known protocols are left out, so read the file before you share it"
  end
  if missed > 0 then
    notes[#notes + 1] = ("the spec does not assert %d of the messages that were shown"):format(missed)
  end
  if not asserts_result(text) then
    notes[#notes + 1] = "the spec asserts no result; type a value as an input of its own to have it asserted"
  end
  session.note = notes[1] and table.concat(notes, "\nnote: ")
end

---Adds `save` to a session.
---@param session table  a lunode.repl.session
---@param files string[]  that run before its first input
function M.record(session, files)
  local entries, used, size, is_saving, last = {}, used_passwords.new(), 0, false, {}
  local eval, arrivals = session.eval, saved_arrivals.new()
  local accepted = {} -- since the last input
  local function stop_if_full()
    if session.on_call and size + used.size > MAX_RECORDED then
      entries, used, arrivals = {}, used_passwords.new(), saved_arrivals.new()
      session.eval, session.on_call, session.on_shown, process_secrets.on_sent = nil, nil, nil, nil
      session.on_accept = nil
    end
  end
  local function add_arrival(code, data)
    local entry = { code = code }
    keep(entry, table.pack(data))
    arrivals.missed = arrivals.missed + (entry.values and 0 or 1)
    entries[#entries + 1] = entry
    return entry
  end
  function session.on_call(link, name, arguments, results)
    used:note_call(link, name, arguments, results)
    if results then
      arrivals:note_call(link, name)
    end
    stop_if_full()
  end
  function session.on_shown(feed, bytes)
    arrivals:add(feed, bytes)
    size = size + (bytes and not (feed.link or {}).has_talked and ENTRY_COST + #bytes or 0)
    stop_if_full()
  end
  function session.on_accept(link, number)
    local at = accepted[link] or #accepted + 1
    accepted[link], accepted[at] = at, { link = link, number = number }
  end
  local function await_connections()
    for _, newest in ipairs(accepted) do
      local variable = newest.link.feed.variable()
      if variable then
        table.insert(entries, { code = AWAIT_CONNECTION:format(newest.link.timeout, variable, newest.number) })
      end
    end
    accepted = {}
  end
  function process_secrets.on_sent(value)
    used:note(value)
    stop_if_full()
  end
  function session.eval(self, code, ...)
    is_saving = false
    await_connections()
    arrivals:place(add_arrival)
    local outcome = eval(self, code, ...)
    if is_saving or outcome.status == "interrupted" then
      return outcome
    end
    local entry = { comment = "-- an input that depends on line mode is left out" }
    if not self.replay.is_impossible then
      entry = entry_of(self, code, outcome)
      last.is_used = last.is_used or code:find "%f[%w_]_%f[^%w_]" ~= nil
      last = entry.sets_last and entry or last
    end
    entries[#entries + 1] = entry
    size = size + ENTRY_COST + #code + (entry.size or #(entry.err or ""))
    stop_if_full()
    return outcome
  end
  session:offer("save", function(path)
    is_saving = true
    if not session.on_call then
      error(("save: the inputs, results and traffic of this session are more than %d bytes"):format(MAX_RECORDED), 0)
    end
    save(session, path, entries, files, used, arrivals.missed)
  end)
end

---The globals of a prompt without a terminal, for a saved spec.
---@return table
function M.globals()
  local function discard() end
  local peers = require("lunode.repl.peers").new(discard)
  local session = require("lunode.repl.session").new(peers:objects(), { print = discard })
  peers:join(session)
  session.given.listen, session.given.ws = session.env.tools.listen, session.env.tools.ws -- the spec is a file
  local close_handles = require("lunode.test.runner.handles").scope()
  getmetatable(session.env).__close = function()
    peers:close()
    close_handles() -- a person leaves timers and connections to the end of the process
  end
  return session.env
end

return M
