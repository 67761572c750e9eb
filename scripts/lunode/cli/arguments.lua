-- Reads the command lines of the subcommands that are not nodes; a node's settings have more sources (options/parser).
-- A request for help and a usage error end the process, because nothing is open yet.

local files = require "lunode.cli.files"
local options = require "lunode.options.parser"
local suggest = require "lunode.options.suggest"

local M = {}

---@class lunode.cli.option
---@field parse? fun(text: string): any  nil if the text is not acceptable
---@field accepts? string  what the value has to be
---@field flag? boolean  it takes no value
---@field optional? boolean  it takes a value only after `=`; without one it is true
---@field if_missing? string  stands in for a missing value
---@field take? fun(text: string)  replaces `parse` for an option that can be repeated

M.FLAG = { flag = true }
M.TEXT = { parse = options.nonempty, accepts = "a value" }

---@param choices string[]
---@return lunode.cli.option
function M.choice(choices)
  local accepts = #choices == 2 and table.concat(choices, " or ") or "one of " .. table.concat(choices, ", ")
  return { parse = options.one_of(choices), accepts = accepts, if_missing = "" }
end

---@param max integer
---@return lunode.cli.option
function M.seconds(max)
  return { accepts = ("seconds, greater than 0 and at most %d"):format(max), parse = function(text)
    local value = tonumber(text)
    return value and value > 0 and value <= max and value + 0.0 or nil
  end }
end

---Ends the process with a usage error.
---@param words string[]  the whole command line; words[1] is the subcommand
---@param format string
---@param ... any
function M.refuse(words, format, ...)
  os.exit(files.complain(("%s (see `lunode help %s`)"):format(format:format(...), words[1]), files.EXIT_USAGE), true)
end

---Passes on a result of options/parser, unless that is an error or a request for help.
---@param words string[]
---@param result table|"help"|nil
---@param message string?
---@return table result
function M.settle(words, result, message)
  if result == "help" then
    print(require("lunode.cli").help(words[1]))
    os.exit(0, true)
  end
  return result or M.refuse(words, "%s", message) --[[@as table]]
end

local function refuse_unknown(words, word, known)
  local names = { "--help" }
  for name in pairs(known) do
    names[#names + 1] = name:find "^%-" and name or "--" .. name
  end
  table.sort(names)
  M.refuse(words, "unknown option %s%s", word, suggest.hint(word, names))
end

-- Reads the option at words[i], and returns the position of its last word.
---@param known table<string, lunode.cli.option>
local function read_option(words, i, known, given)
  local word, text = words[i]:match "^(%-%-[^=]+)=(.*)$"
  word = word or words[i]
  local name = word:match "^%-%-(%w.*)" or word
  local option = known[name]
  if not option then
    refuse_unknown(words, word, known)
  elseif option.flag and text then
    M.refuse(words, "%s takes no value", word)
  elseif option.flag or option.optional and not text then
    given[name] = true
    return i
  elseif not text then
    i = i + 1
    text = words[i] or option.if_missing or M.refuse(words, "%s: a value is required; give %s", word, option.accepts)
  end
  ---@cast text string
  if option.take then
    option.take(text)
  else
    given[name] = option.parse(text)
      or M.refuse(words, "%s: %q is not acceptable; give %s", word, text, option.accepts)
  end
  return i
end

---@param words string[]
---@param known table<string, lunode.cli.option>  by name without `--`; a short option keeps its `-`
---@return string[] names  the words that are not options
---@return table<string, any> given  the values of the options
function M.read(words, known)
  local names, given, i = {}, {}, 2
  while words[i] and words[i] ~= "--" do
    if words[i] == "--help" or words[i] == "-h" then
      M.settle(words, "help")
    elseif words[i]:find "^%-." then
      i = read_option(words, i, known, given)
    else
      names[#names + 1] = words[i]
    end
    i = i + 1
  end
  return table.move(words, i + 1, #words, #names + 1, names), given
end

---Refuses a wrong number of arguments.
---@param words string[]
---@param count integer
---@param what string  "DATA and OUT are"
---@param fewest integer
---@param most? integer  (default `fewest`)
function M.expect(words, count, what, fewest, most)
  if count < fewest or count > (most or fewest) then
    M.refuse(words, "%s expected, but %d %s given", what, count, count == 1 and "argument was" or "arguments were")
  end
end

return M
