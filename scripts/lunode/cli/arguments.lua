-- Applies options/parser to the subcommands that are not nodes: they have arguments, and no config file.
-- A request for help and a usage error end the process, because nothing is open yet.

local files = require "lunode.command.files"
local options = require "lunode.options.parser"
local suggest = require "lunode.errors.suggest"

local M = {}

---@class lunode.cli.option
---@field parse? fun(text: string): any  nil if the text is not acceptable
---@field accepts? string  what the value has to be
---@field flag? boolean  it takes no value
---@field optional? boolean  it takes a value only after `=`; without one it is true
---@field if_missing? string  stands in for a missing value
---@field repeats? boolean  `parse` returns a list, and the lists of a repeated option are joined
---@field take? fun(text: string)  replaces `parse` for an option that can be repeated

local texts = {} -- the last value of each option on the command line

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
---@param result any
---@param message string?
---@return any result
function M.settle(words, result, message)
  if result == "help" then
    print(require("lunode.cli").help(words[1]))
    os.exit(0, true)
  end
  options.report_unused(result, files.complain)
  return result or M.refuse(words, "%s", message)
end

---Reads the options from words[i] up to the first other word.
---@param words string[]
---@param known table<string, lunode.cli.option>  by name without `--`; a short option keeps its `-`
---@param i integer
---@param given table<string, any>  receives the values of the options
---@param if_unknown? string  advice for an unknown option
---@return integer position  of that word
function M.scan(words, known, i, given, if_unknown)
  local list = { if_unknown = if_unknown }
  for at, name in ipairs(suggest.names(known)) do
    list[at] = { name = name, bare = known[name].flag, optional = known[name].optional }
  end
  return M.settle(words, options.caught(options.scan, list, words, i, function(syntax, text, word)
    local option = known[syntax.name]
    if not text and (option.flag or option.optional) then
      given[syntax.name] = true
      return
    end
    text = text or option.if_missing or M.refuse(words, "%s: a value is required; give %s", word, option.accepts)
    if option.take then
      return option.take(text)
    end
    local value = option.parse(text) or M.refuse(words, "%s: %q is not acceptable; give %s", word, text, option.accepts)
    if not option.repeats and (texts[word] or text) ~= text then
      files.complain(options.REPEATED:format(word))
    end
    texts[word] = text
    local earlier = option.repeats and given[syntax.name]
    given[syntax.name] = earlier and table.move(value, 1, #value, #earlier + 1, earlier) or value
  end))
end

---@param words string[]
---@param known table<string, lunode.cli.option>
---@return string[] names  the words that are not options
---@return table<string, any> given  the values of the options
function M.read(words, known)
  local names, given = {}, {}
  local i = M.scan(words, known, 2, given)
  while words[i] and words[i] ~= "--" do
    names[#names + 1] = words[i]
    i = M.scan(words, known, i + 1, given)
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
