-- What `lunode repl` and `lunode attach` take alike: -e, -f, --format, and words; and how they go about it.

local text_file = require "lunode.text_file"

local M = {}

---@class lunode.cli.repl_options
---@field steps string[]   code from -e and -f, in order; none: a prompt
---@field json boolean
---@field files string[]   the other words
---@field timeout number?  seconds
---@field sim string?  a script's path, or "kv"
---@field members integer?
---@field seed integer?

local MAX_FILE = 1 << 20

local takers = {}

takers["-e"] = function(options, value)
  options.steps[#options.steps + 1] = value
end

takers["-f"] = function(options, value)
  local text, err = text_file.read(value ~= "-" and value or nil, MAX_FILE)
  if not text then
    return err, 1
  end
  options.steps[#options.steps + 1] = text:gsub("^#[^\n]*", "")
end

takers["--format"] = function(options, value)
  if value ~= "lua" and value ~= "json" then
    return ("--format: %q is not acceptable; give lua or json"):format(value)
  end
  options.json = value == "json"
end

takers["--timeout"] = function(options, value)
  local seconds = tonumber(value)
  if not seconds or not (seconds > 0 and seconds <= 3600) then
    return ("--timeout: %q is not acceptable; give seconds, greater than 0 and at most 3600"):format(value)
  end
  options.timeout = seconds + 0.0
end

takers["--sim"] = function(options, value)
  options.sim = value
end

for name, range in pairs { members = { 1, 100 }, seed = { 0, math.maxinteger } } do
  takers["--" .. name] = function(options, value)
    options[name] = value:find "^%d+$" and math.tointeger(value) or -1
    if options[name] < range[1] or options[name] > range[2] then
      return ("--%s: %q is not acceptable; give an integer from %d to %d"):format(name, value, range[1], range[2])
    end
  end
end

local VERB_OF = { ["--timeout"] = "attach", ["--sim"] = "repl", ["--members"] = "repl", ["--seed"] = "repl" }

---@param words string[]
---@param first integer   the first word behind the verb
---@param is_attach? boolean
---@return lunode.cli.repl_options|"help"|nil options
---@return string? message
---@return integer? code  where it is not wrong usage
function M.read(words, first, is_attach)
  local options = { steps = {}, json = false, files = {}, timeout = nil }
  local i = first
  while i <= #words do
    local word = words[i]
    local name, value = word:match "^(%-%-[^=]+)=(.*)$"
    name = name or word
    local taker = VERB_OF[name] ~= (is_attach and "repl" or "attach") and takers[name]
    if word == "--help" or word == "-h" then
      return "help"
    elseif word == "--" then
      table.move(words, i + 1, #words, #options.files + 1, options.files)
      break
    elseif taker then
      if not value then
        i = i + 1
        value = words[i]
      end
      if not value then
        return nil, name .. " needs a value"
      end
      local err, code = taker(options, value)
      if err then
        return nil, err, code
      end
    elseif word:find "^%-." then
      return nil, "unknown option " .. word
    else
      options.files[#options.files + 1] = word
    end
    i = i + 1
  end
  if (options.members or options.seed) and not options.sim then
    return nil, "--members and --seed need --sim"
  end
  return options
end

local EXIT = { ok = 0, error = 1, timeout = 1, interrupted = 130 }

---Evaluates the steps, up to the first that fails; or has the prompt run.
---@param prompt lunode.repl.prompt
---@param options lunode.cli.repl_options
---@return integer code
function M.perform(prompt, options)
  for _, code in ipairs(options.steps) do
    local outcome = prompt:eval(code)
    if outcome.status ~= "ok" then
      return EXIT[outcome.status]
    end
  end
  if #options.steps == 0 then
    prompt:run()
    return not prompt.screen and prompt.failed and 1 or 0
  end
  return 0
end

return M
