-- Makes parsers of commands' arguments. A parser returns a value for each part of its grammar, in the grammar's order,
-- and nil for a part that is absent. It raises the first error in the order of the arguments, as Redis does.
--
--   grammar.new("string [NX|XX] [COUNT count]", { count = grammar.range(1, nil, BAD_COUNT) })  --> key, "NX", 10
--
--   type           an argument: `string`; `view`, which may be a string; `integer`; or one of the given types, which
--                  is a range of integers or a function that converts a string, given the parser's context
--   [TOKEN]        an option. Options are adjacent, in any order and case, and the last repetition counts
--   [TOKEN type…]  an option whose values are returned in place of its token
--   [A|B type]     options that exclude each other: returns the token, and then the values
--   [A/B]          the same, but a later option replaces an earlier one
--   TOKEN!         cannot be repeated. The "type" `conflict` is the error for an option that is excluded or repeated
--   [TOKEN sign …] "=" or "~" may precede the values
--   [TOKEN type*]  one value for each element of the context, which the type's function receives in its place
--   encoded        all remaining arguments, encoded as an array; and their number
--   ...            any other argument ends the options, and is no syntax error. If there is one, the parser also
--                  returns all arguments as strings, and its position
local dispatching = require "lunode.dispatching"
local errors = require "lunode.kv.errors"

local M = {}

local TYPES = {
  string = { kind = "string" }, view = { kind = "view" }, integer = { errors.NOT_INTEGER, kind = "integer" },
  sign = { kind = "sign" }, encoded = { kind = "encoded" },
}

---The type of integers with another error than the usual one.
---@param min integer?
---@param max integer?
---@param outside lunode.resp.raw  the error for other integers
---@param invalid lunode.resp.raw?  the error for other strings (default: the same)
---@return table
function M.range(min, max, outside, invalid)
  return { invalid or outside, outside, kind = "integer", min = min, max = max }
end

---The type of an argument that is one of some words, in any case.
---@param values table<string, any>  by word, in upper case
---@param other? lunode.resp.raw  the error for other words (default: a syntax error)
---@return fun(text: string): any
function M.choice(values, other)
  return function(text)
    local value = values[values[text] ~= nil and text or text:upper()]
    return value == nil and error(other or errors.SYNTAX, 0) or value
  end
end

local function add_value(items, name, types, result)
  local of = assert(types[name:match "[^*]*"] or TYPES[name], name)
  of = type(of) == "function" and { of, kind = name:find "%*" and "each" or "call" } or of
  items[#items + 1] = { of[1], of[2], kind = of.kind, min = of.min, max = of.max, result = result }
end

-- Returns the number of results with those of this group.
local function add_options(items, group, types, results)
  local is_flag, tokens, all, last = group:find "[|/]" or not group:find " ", {}, 0, results + 1
  for token, once, values in group:gmatch "([%u%d-]+)(!?)([%l_ *]*)" do
    local item = { token, types.conflict, kind = is_flag and "flag" or "token", result = results + 1, values = 0 }
    item.bit = 1 << #items
    item.excluded, all = once == "!" and item.bit or 0, all | item.bit
    items[#items + 1], tokens[#tokens + 1] = item, item
    for name in values:gmatch "%S+" do
      item.values = item.values + 1
      add_value(items, name, types, results + item.values + (is_flag and 1 or 0))
      last = math.max(last, items[#items].result)
    end
  end
  for _, item in ipairs(group:find "|" and tokens or {}) do
    item.excluded = item.excluded | all & ~item.bit
  end
  return last
end

---@param text string
---@param types? table<string, table|fun(text: string, context: any): any>
---@return lunode.resp.parser
function M.new(text, types)
  local items, results = {}, 0
  for names, group in text:gmatch "([^[]*)%[?([^]]*)%]?" do
    for name in names:gmatch "[%l_]+" do
      results = results + 1
      add_value(items, name, types or TYPES, results)
    end
    results = group ~= "" and add_options(items, group, types or TYPES, results) or results
  end
  items[#items + 1] = text:find "%.%.%.$" and { kind = "rest" } or nil
  return dispatching.grammar(items, errors.SYNTAX)
end

return M
