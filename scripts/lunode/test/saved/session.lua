-- `save` at a simulated prompt: records the inputs, and writes them as a spec that asserts their results.
-- lunode.test.saved.prompt does the same for real peers.

local inspect = require "lunode.repl.inspect"
local text_file = require "lunode.util.text_file"

local M = {}

local LITERAL = { depth = 16, items = 1000, bytes = 1 << 16, size = 1 << 20, width = 100 }

-- The values as a Lua table, or nil if no table compares equal to them, as with functions. Listings such as messages()
-- have none either: they show the simulator, and would change with any release.
function M.literal(values)
  if (debug.getmetatable(values[1]) or {}).__text then
    return nil
  end
  local list = table.move(values, 1, values.n, 1, {})
  local text = inspect.inspect(list, LITERAL)
  local ok, again = pcall(load("return " .. text, "=literal", "t", { math = math }) or error)
  return ok and inspect.inspect(again, LITERAL) == text and text:gsub("\n", "\n  ") or nil
end

---One input as statements of a spec.
---@param code string
---@param err string?  its error
---@param expected string?  its results, from `literal`
---@return string?
function M.statement(code, err, expected)
  code = code:gsub("^%s*=", ""):match "^%s*(.-)[%s;]*$"
  local is_expression = load("return " .. code) ~= nil
  local finish = code:find "%-%-" and "\n" or " " -- a comment must not swallow what follows
  local block = ("function() %s%s%send"):format(is_expression and "return " or "", code, finish)
  if err then
    -- luassert removes a position, and compares the error's bytes, which the prompt may have shown as escapes.
    local message = err:match "^[^\n]*":gsub("^.-:%d+: ", ""):match "^[^\\]*"
    local is_repeatable = (is_expression or load(code)) and not message:find "is not defined$" -- nil in a file
    return is_repeatable and ("assert.error_matches(%s, %q, 1, true)"):format(block, message) or nil
  end
  if expected then
    return ("assert.same(%s, { %s%s})"):format(expected, is_expression and code or "(" .. block .. ")()",
      is_expression and finish or " ")
  end
  local is_plain = load(code .. "\nlocal _") and not code:find "%f[%w_]local%f[^%w_]" and not code:find "^%("
  return is_plain and code or ("assert.has_no_error(%s)"):format(block)
end

local function statement_of(code, outcome, values)
  if outcome.status ~= "ok" then
    return M.statement(code, outcome.text)
  end
  return M.statement(code, nil, values.n > 0 and M.literal(values) or nil)
end

local SPEC = [[
it("replays a session of `%s`", function()
  local assert = assert
  local _ENV <close> = require("lunode.test").prompt(%q, %s)
%s
end)
]]

---Writes a spec, and returns the message that says so.
---@param path any
---@param text string
---@return string
function M.write(path, text)
  if type(path) ~= "string" or not path:find "%.lua$" then
    error('save: expected the name of a Lua file, as in save "x_spec.lua"', 0)
  end
  local old = text_file.read(path)
  if old and not old:find '^it%("replays a session of `lunode ' then
    error(("save: %s exists, and is not a saved session; choose another name"):format(path), 0)
  end
  local file, err = io.open(path, "w")
  if file then
    err = select(2, file:write(text)) or select(2, file:close())
  end
  if err then
    error("save: " .. err, 0)
  end
  return ("wrote %s; run it with `lunode test %s`\n"):format(path, path)
end

---Adds `save` to a prompt.
---@param backend lunode.repl.debugger
---@param command string  that has opened it
---@param file string  the first argument of test.prompt
---@param options table  the second one
function M.record(backend, command, file, options)
  local timeline, lines, is_saving = backend.timeline, {}, false
  function backend.save(path)
    is_saving = true
    local text = inspect.inspect(options, { width = math.huge, items = 1 << 16, bytes = 1 << 16, size = 1 << 20 })
    backend.print(M.write(path, SPEC:format(command, file, text, table.concat(lines, "\n"))))
  end
  local eval = backend.eval
  function backend.eval(self, code, format)
    local before, outcome = timeline.at, nil
    local last = code:find "%f[%w_]_%f[^%w_]" and M.literal { rawget(self.session.env, "_"), n = 1 }
    local _ <close> = setmetatable({}, { __close = function() -- Ctrl-C unwinds this task
      local line
      if outcome and not is_saving and not outcome.note then
        line = statement_of(code, outcome, self.session.results)
      end
      if not outcome or outcome.status == "interrupted" then
        line = (timeline.at < before and "back(%d)" or "step(%d)"):format(math.abs(timeline.at - before))
      end
      if line then
        local prefix = last and ("  _ = (%s)[1]\n  "):format(last) or "  "
        lines[#lines + 1] = prefix .. line
      end
    end })
    is_saving = false
    outcome = eval(self, code, format)
    return outcome
  end
end

return M
