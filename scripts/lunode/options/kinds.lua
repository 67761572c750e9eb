-- The kinds of values that options share. A kind keeps a parser together with the texts that describe it, so that help
-- and errors state the range that is checked.
--
--   kinds.option("maxclients", kinds.number(1, 1000000), "maximum number of clients", { default = "10000" })

local merge = require("lunode.util.collections").merge
local options = require "lunode.options.parser"

local M = {}

---@alias lunode.options.kind { value: string, accepts: string, parse: function }  see lunode.options.option

---@param name string
---@param kind lunode.options.kind
---@param help string
---@param more? table  further fields of lunode.options.option
---@return lunode.options.option
function M.option(name, kind, help, more)
  return merge(merge({ name = name, help = help }, kind), more)
end

M.FLAG = { value = "", accepts = "yes or no", parse = options.yes_no, flag = true }
M.YES_NO = { value = "yes|no", accepts = "yes or no", parse = options.yes_no }
M.FILE = { value = "FILE", accepts = "a file name", parse = options.nonempty }
M.DIRECTORY = { value = "DIR", accepts = "a directory name", parse = options.nonempty }
M.USER = { value = "NAME", accepts = "a user name", parse = options.nonempty }
M.BYTES = { value = "BYTES", accepts = "a size such as 64mb or 1gb", parse = options.size() }

---@param example string
---@return lunode.options.kind
function M.address(example)
  return { value = "HOST:PORT", accepts = "HOST:PORT, such as " .. example, parse = options.address }
end

---@param value string  its placeholder in help
---@param choices string[]
---@return lunode.options.kind
function M.choice(value, choices)
  return { value = value, accepts = "one of " .. table.concat(choices, ", "), parse = options.one_of(choices) }
end

---@return fun(low: integer, high: integer): lunode.options.kind
local function range(value, unit)
  return function(low, high)
    return { value = value, accepts = ("%s from %d to %d"):format(unit, low, high), parse = options.integer(low, high) }
  end
end

M.number = range("N", "a number")
M.seconds = range("SECONDS", "whole seconds")
M.milliseconds = range("MS", "milliseconds,")

return M
