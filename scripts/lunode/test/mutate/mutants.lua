-- Lists the mutants of a Lua source: its variants with a bug in one line. Each compiles, and keeps the line numbers.

local tokens = require "lunode.util.tokens"

local M = {}

---@class lunode.test.mutant
---@field line integer
---@field from integer  the first byte that is replaced
---@field to integer  the last one
---@field text string  the replacement
---@field what string  the change, for the report
---@field is_global boolean?  it can affect any test that loads the file

local SWAPS = {
  ["<"] = "<=", ["<="] = "<", [">"] = ">=", [">="] = ">", ["=="] = "~=", ["~="] = "==", ["+"] = "-", ["-"] = "+",
  ["and"] = "or", ["or"] = "and", ["true"] = "false", ["false"] = "true", min = "max", max = "min",
}
local NESTING = { ["if"] = 1, ["elseif"] = 1, ["then"] = -1 }
local BEFORE_STATEMENT = { ["then"] = true, ["else"] = true, ["do"] = true, [")"] = true, [";"] = true }
local KEPT_STATEMENTS = { ["local"] = true, ["function"] = true, ["return"] = true, ["if"] = true }

-- Tests without faults cannot notice these changes to a quorum call, nor the loss of the store.
local QUORUM = "select(1, function(peers, name, args, given) local options = {} "
  .. "for key, value in pairs(given or {}) do options[key] = value end "
  .. "local ids = options.members or peers.member.ids; %s; return peers:quorum(name, args, options) end)(%s, "
local QUORUMS = {
  { "the quorum is any one member", "options.count = 1" },
  { "the quorum is all members", "options.count = #ids" },
  { "the quorum is the first member", "options.members, options.count = { ids[1] }, 1" },
}
local ERASE = ") for key in %s.store:scan() do %s.store:delete(key) end "

local function token_end(source, at)
  for _, pattern in ipairs { "^[<>=~]=()", "^<<()", "^>>()", "^%d[%w.]*()" } do
    local after = source:match(pattern, at)
    if after then
      return after - 1
    end
  end
  return tokens.last_byte(source, at)
end

-- Returns the tokens, and the lines that a comment marks as harmless.
local function tokenize(source)
  local list, is_harmless, line, counted = {}, {}, 1, 1
  local at = source:find("%S", source:match "^#[^\n]*()" or 1)
  while at do
    local last = token_end(source, at)
    line, counted = line + select(2, source:sub(counted, at - 1):gsub("\n", "")), at
    if not source:find("^%-%-", at) then
      list[#list + 1] = { text = source:sub(at, last), from = at, to = last, line = line }
    elseif source:sub(at, last):find "%-%-%s*mutate: harmless" then
      is_harmless[line] = true
    end
    at = source:find("%S", last + 1)
  end
  return list, is_harmless
end

-- The last token of the shortest statement that starts at list[i], and ends its line or its block.
local function statement_end(source, list, i)
  for k = i, #list do
    local following = list[k + 1]
    if list[k].line ~= list[i].line then
      return nil
    elseif (not following or following.line > list[k].line or following.text == "end" or following.text == "else")
      and load(source:sub(list[i].from, list[k].to))
    then
      return list[k]
    end
  end
end

local function add_conditions(source, list, i, add)
  local depth = 0
  for k = i, #list do
    depth = depth + (NESTING[list[k].text] or 0)
    if depth == 0 then
      local condition = source:sub(list[i].to + 1, list[k].from - 1)
      add(list[i].to + 1, list[k].from - 1, (" (%s) and false "):format(condition), "the condition is never true")
      return add(list[i].to + 1, list[k].from - 1, (" (%s) or true "):format(condition), "the condition is always true")
    end
  end
end

local function add_node_bugs(source, token, add)
  local peers, last = source:match("^([%w_.]*peers):quorum%(()", token.from)
  if peers and source:sub(token.from - 1, token.from - 1) ~= "." then
    for _, quorum in ipairs(QUORUMS) do
      add(token.from, last - 1, QUORUM:format(quorum[2], peers), quorum[1])
    end
  end
  local node, at = source:match("^start%s*=%s*function%s*%(%s*([%w_]+)%s*()%)", token.from)
  if node and source:find(node .. ".store", 1, true) then
    add(at, at, ERASE:format(node, node), "a restart loses the store").is_global = true
  end
end

local function candidates(source, list)
  local found = {}
  for i, token in ipairs(list) do
    local function add(from, to, text, what)
      found[#found + 1] = { line = token.line, from = from, to = to, text = text, what = what }
      return found[#found]
    end
    local text, previous = token.text, list[i - 1] or { line = 0 }
    local swap = text:find "^[01]$" and tostring(1 - tonumber(text)) or SWAPS[text]
    local may_begin = previous.line < token.line or BEFORE_STATEMENT[previous.text]
    if may_begin and text:find "^[%a_]" and not KEPT_STATEMENTS[text] then
      local last = statement_end(source, list, i)
      if last then
        add(token.from, last.to, ";", ("`%s` is removed"):format(source:sub(token.from, last.to)))
      end
    end
    if NESTING[text] == 1 then
      add_conditions(source, list, i, add)
    elseif text == "not" or text == "break" then
      add(token.from, token.to, "", ("`%s` is removed"):format(text))
    elseif swap and (not text:find "^m" or source:sub(token.from - 5, token.from - 1) == "math.") then
      local before = source:sub(previous.line == token.line and previous.from or token.from, token.from - 1)
      add(token.from, token.to, " " .. swap .. " ", ("`%s%s` becomes `%s%s`"):format(before, text, before, swap))
    end
    add_node_bugs(source, token, add)
  end
  return found
end

---@param source string
---@param mutant lunode.test.mutant
---@return string
function M.apply(source, mutant)
  return source:sub(1, mutant.from - 1) .. mutant.text .. source:sub(mutant.to + 1)
end

---@param source string  compiles
---@param lines? table<integer, true>  only these lines
---@return lunode.test.mutant[]
function M.list(source, lines)
  local mutants, list, is_harmless = {}, tokenize(source)
  for _, mutant in ipairs(candidates(source, list)) do
    local is_chosen = not lines or lines[mutant.line]
    if is_chosen and not is_harmless[mutant.line] and load((M.apply(source, mutant):gsub("^#[^\n]*", ""))) then
      mutants[#mutants + 1] = mutant
    end
  end
  return mutants
end

return M
