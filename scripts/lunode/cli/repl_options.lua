-- What `lunode repl` and `lunode attach` take alike: -e, -f, --format, and words; and how they go about it.

local arguments = require "lunode.cli.arguments"
local files = require "lunode.command.files"
local options = require "lunode.options.parser"
local text_file = require "lunode.util.text_file"

local M = {}

---@class lunode.cli.repl_options
---@field steps { code: string, is_file: boolean? }[]  from -e and -f, in order; none: a prompt
---@field json boolean
---@field files string[]   the other words
---@field timeout number?  seconds
---@field sim string?  a script's path, or "kv"
---@field members integer?
---@field seed integer?

local MAX_FILE = 1 << 20
local ADDRESS = '%s is a network address. To call it, run `lunode repl` and type n = peer "%s" (or redis, tcp, udp). '
  .. "For a prompt in the node, run `lunode attach DATA_DIR` on its machine, or `lunode attach %s:DATA_DIR` over ssh"

local function integer(low, high)
  return { parse = options.integer(low, high), accepts = ("an integer from %d to %d"):format(low, high) }
end

---@param words string[]  the whole command line; words[1] is "repl" or "attach"
---@return lunode.cli.repl_options
function M.read(words)
  local steps = {}
  local known = words[1] == "attach" and { timeout = arguments.seconds(3600) }
    or { sim = arguments.TEXT, members = integer(1, 100), seed = integer(0, math.maxinteger) }
  known.format = arguments.choice { "lua", "json" }
  known["-e"] = { accepts = "Lua code", take = function(code)
    steps[#steps + 1] = { code = code }
  end }
  known["-f"] = { accepts = "a file name", take = function(path)
    local text, err = text_file.read(path ~= "-" and path or nil, MAX_FILE)
    steps[#steps + 1] = { is_file = true, code = (text or os.exit(files.complain(err), true)):gsub("^#[^\n]*", "") }
  end }
  local names, given = arguments.read(words, known)
  if (given.members or given.seed) and not given.sim then
    arguments.refuse(words, "--members and --seed need --sim")
  end
  for _, name in ipairs(names) do
    local host = name:match "^([^/]*):%d+$"
    if host and host ~= "unix" and not files.exists(name) then
      os.exit(files.complain(ADDRESS:format(name, name, host)), true)
    end
  end
  given.steps, given.files, given.json = steps, names, given.format == "json"
  return given
end

local EXIT = { ok = 0, error = 1, timeout = 1, interrupted = 130 }

local function perform(prompt, given)
  for _, step in ipairs(given.steps) do
    local outcome = prompt:eval_input(step.code, step.is_file)
    if outcome.status ~= "ok" then
      return EXIT[outcome.status]
    elseif outcome.has_failed then
      return EXIT.error
    end
  end
  if #given.steps == 0 then
    prompt:run()
    return not prompt.screen and prompt.failed and 1 or 0
  end
  return 0
end

---Evaluates the steps, up to the first that fails; or has the prompt run.
---@param prompt lunode.repl.prompt
---@param given lunode.cli.repl_options
---@return integer code
function M.perform(prompt, given)
  local code = perform(prompt, given)
  return code == 0 and not require("lunode.edit").flush() and files.complain "cannot write all of the output" or code
end

return M
