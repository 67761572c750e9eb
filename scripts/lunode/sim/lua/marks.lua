-- Records which branches of the user's scripts, and which conditions of `sometimes`, a run reaches. Each is a mark.
--
-- Scripts are compiled with a call at the start of each branch. A line hook would also slow lunode's own code, which is
-- most of a run, and the debugger needs the hook.

local hash = require "lunode.hash"
local tokens = require "lunode.util.tokens"

local M = {}

---@class lunode.sim.mark
---@field number integer  four digits, derived from its text, so that a replay survives edits of other lines
---@field text string  what the node has done, as in "runs node.lua:12"

---@class lunode.sim.marks
---@field reached {number: integer, at: number, left: number, count: integer}[]  `left` is the share of the faults'
---  period that follows the first time
---@field are_pairs? boolean  in a calm seed, a number stands for a mark and the kind of message that has led to it
---@field plan? lunode.sim.plan  the one that has futures
---@field listener? fun(mark: lunode.sim.mark)

---@param identity string
---@param text string
---@return lunode.sim.mark
function M.new(identity, text)
  return { number = 1000 + hash.of(0, identity) % 9000, text = text }
end

-- A service's handlers are suspended after a number of instructions, so marks would change its runs.
-- Marks also add an upvalue, which a dumped function loses.
local function forbids_marks(earlier, token)
  return token:find "^[\"'[=]+lunode%.service[%w_.]*[]\"'=]+$"
    or token == "dump" and earlier[#earlier] == "." and earlier[#earlier - 1] == "string"
end

local OPENS = { ["do"] = true, ["function"] = true, ["if"] = true }
local CLOSES = { ["else"] = true, ["elseif"] = true, ["end"] = true, ["until"] = true }

-- Marks the first statement of each function and of each arm of an `if`, and the one after an `if`.
local function instrument(source, file)
  local pieces, marks, blocks, repeats, earlier = { "local _reach, _ENV = reach, globals; " }, {}, {}, {}, {}
  local at, copied, line, is_branch, in_header = source:find "%S", 1, 1, false, false
  while at do
    local last = tokens.last_byte(source, at)
    local token = source:sub(at, last)
    if forbids_marks(earlier, token) then
      return false
    elseif not token:find "^%-%-" then
      earlier[#earlier + 1] = token
      if is_branch and not CLOSES[token] then
        local before, rest = source:sub(copied, at - 1), source:match("[^\n]*", at)
        copied, line, repeats[rest] = at, line + select(2, before:gsub("\n", "")), (repeats[rest] or 0) + 1
        marks[#marks + 1] = M.new(repeats[rest] .. rest, ("runs %s:%d"):format(file, line))
        pieces[#pieces + 1] = before .. (" _reach(%d); "):format(#marks)
      end
      blocks[#blocks + 1] = OPENS[token] and token or nil
      is_branch = token == "then" or token == "else" or token == ")" and in_header
        or token == "end" and table.remove(blocks) == "if"
      in_header = token == "function" or in_header and token ~= ")"
    end
    at = source:find("%S", last + 1)
  end
  return { source = table.concat(pieces) .. source:sub(copied), marks = marks }
end

local scripts = {} -- by chunk name and source; false if it does not compile or cannot have marks

---Compiles a script with marks. Returns nothing if the world records none, or if the caller has to compile it as it is.
---@param world lunode.sim.world
---@param source string
---@param name string  "@" and a path
---@param globals table
---@return function?
function M.load(world, source, name, globals)
  local marks = world.plans.marks
  if not marks then
    return nil
  end
  local key = name .. source
  if scripts[key] == nil then
    scripts[key] = load(source, name, "t") ~= nil and instrument(source, name:sub(2))
  end
  local script = scripts[key]
  local function reach(index)
    return marks.listener and world.cpu.node and marks.listener(script.marks[index])
  end
  return script and load(script.source, name, "t", { reach = reach, globals = globals }) or nil
end

return M
