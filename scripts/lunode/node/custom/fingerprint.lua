-- Compares the releases of a state machine by two hashes (docs/internals/deploys.md).
--
--   fingerprint = ["?"] machine ["+"] " " rest   16 hexadecimal digits each, or "-" for a half that cannot be compared
--
-- `machine` covers `apply`, `restore` and `attach` with all that they reach, and `version`. `rest` covers all files of
-- the release, without the body of `apply`. "+" marks a machine that can read the line numbers in its error messages.
-- "?" marks one that reaches values whose contents cannot be seen. Another definition of a half needs another FORMAT.

-- luacheck: read globals debug.getupvalue

local bytecode = require "lunode.bytecode"
local collections = require "lunode.collections"
local crypto = require "lunode.crypto"
local reach = require "lunode.node.custom.reach"
local sorted = require "lunode.sorted"
local text_file = require "lunode.text_file"

local M = {}

local FORMAT, UNKNOWN = "1", "-"
local LARGE = 10000 -- fields; a larger table is too slow to copy. If `restore` has filled it, it is only data

---Tells a machine's data from its code. The data are in the variables and fields that `restore` or `attach` change, and
---only their initial values count.
---@class lunode.node.custom.fingerprinter
---@field private code lunode.node.custom.code
---@field private machine lunode.node.machine
---@field private roots any[]
---@field private initial table<any, table>  copies of what the machine reaches, before it has got the state
---@field private restored table<any, table>  the same afterwards, except for the tables that have become large
local methods = {}
local metatable = { __index = methods, __name = "lunode.node.custom.fingerprinter" }

local function copy(holder)
  local fields = {}
  if type(holder) == "function" then
    for number = 1, debug.getinfo(holder, "u").nups do
      fields[number] = select(2, debug.getupvalue(holder, number))
    end
    return fields
  end
  for key, value in next, holder do -- into another table
    fields[key] = value
  end
  return fields
end

local function is_large(holder)
  local count = 0
  for _ in next, type(holder) == "table" and holder or {} do -- only counts
    count = count + 1
    if count > LARGE then
      return true
    end
  end
  return false
end

local function hash_of(ok, description)
  return ok and crypto.hex(crypto.sha256(FORMAT .. description)):sub(1, 16) or UNKNOWN
end

-- `substitutes` has what counts in place of a file, by the file's text.
local function describe_files(groups, substitutes)
  local parts = {}
  for _, files in ipairs(groups) do
    for _, path in ipairs(sorted.keys(files)) do
      parts[#parts + 1] = ("s4"):pack(path) .. crypto.sha256(substitutes[files[path]] or files[path])
    end
  end
  return table.concat(parts)
end

-- ---------------------------------------------------------------- the machine

local function describe_machine(self, contents)
  local machine, known = self.machine, {}
  local is_table_machine = not (machine.restore or machine.attach)
  local state = is_table_machine and machine.state or nil
  return reach.describe(self.roots, self.code, state, function(holder)
    if not known[holder] then
      assert(self.initial[holder] or not is_large(holder), "it reaches too many values")
      known[holder] = contents(holder)
    end
    return known[holder]
  end)
end

local function add_roots(self)
  for _, name in ipairs { "apply", "restore", "attach" } do
    table.insert(self.roots, self.machine[name] or false)
  end
end

-- What `start` has changed after `self:replicate` counts again.
local function without_data(self, holder)
  local initial, restored = self.initial[holder], self.restored[holder]
  if not restored then
    return initial or copy(holder)
  end
  local fields, result = copy(holder), {}
  for key, value in next, initial do -- into another table
    if rawequal(fields[key], restored[key]) then
      result[key] = value
    end
  end
  for key, value in next, fields do
    if not rawequal(value, restored[key]) then
      result[key] = value
    end
  end
  return result
end

local function machine_half(self)
  local ok, description, gaps = pcall(describe_machine, self, function(holder) return without_data(self, holder) end)
  if not ok then
    return UNKNOWN
  end
  local release = assert(self.code.release)
  if gaps.may_load then
    description = description .. describe_files({ release.modules, release.files }, { [release.text] = "" })
  end
  local prefix = gaps.is_partial and "?" or ""
  local suffix = gaps.sees_lines and "+" or ""
  return prefix .. hash_of(true, description) .. suffix
end

-- ---------------------------------------------------------------- the rest

local function is_at(prototype, info)
  return prototype.first_line == info.linedefined and prototype.last_line == info.lastlinedefined
end

-- Returns the prototype of a function, and the name of the variable or field that it is assigned to.
local function find(parent, info, canonical)
  for number = 1, #parent.code // 4 do
    local opcode, _, _, _, index = bytecode.instruction(parent, number)
    local child = opcode == bytecode.CLOSURE and parent.children[index + 1]
    if child and is_at(child, info) and bytecode.canonical(child) == canonical then
      local following, _, key = bytecode.instruction(parent, number + 1)
      local is_field = following == bytecode.SETFIELD or following == bytecode.SETTABUP
      return child, parent.locals[number] or is_field and parent.strings[key]
    elseif child then
      local found, name = find(child, info, canonical)
      if found then
        return found, name
      end
    end
  end
end

local function contains(outer, inner)
  for _, child in ipairs(outer.children) do
    if child == inner or contains(child, inner) then
      return true
    end
  end
  return false
end

local function has_name(prototype, name)
  for _, constant in next, prototype.strings do -- in any order
    if constant == name or constant == "apply" then
      return true
    end
  end
  return collections.index_of(prototype.upvalue_names, name) ~= nil
end

-- Whether a function inside of `parent` names `apply`, except for those that define it or give it to the machine.
local function is_named_inside(parent, apply, name, start)
  for _, child in ipairs(parent.children) do
    local is_start = start and is_at(child, start)
    local may_name = is_start or contains(child, apply)
    if child ~= apply and not may_name and has_name(child, name) then
      return true
    elseif child ~= apply and is_named_inside(child, apply, name, not is_start and start) then
      return true
    end
  end
  return false
end

local function compile(text)
  return bytecode.read(assert(text_file.compile(text, "release", "t")))
end

local function sources_of(code)
  local texts = { code.release.text }
  for _, name in ipairs(sorted.keys(code.texts)) do
    texts[#texts + 1] = code.texts[name].text
  end
  return texts
end

-- A handler that tries its command on a copy of the state depends on `apply`, so the rest is not independent then.
local function describe_rest(code, fn)
  local release, info = assert(code.release), debug.getinfo(fn, "S")
  local text = assert(code.chunks[info.source:sub(2)])
  local chunk = compile(text)
  local apply, name = find(chunk, info, bytecode.canonical(bytecode.read(fn)))
  assert(name and not is_named_inside(chunk, apply, name, code.start_info))
  for _, other in ipairs(sources_of(code)) do
    local may_name = other ~= text and (other == release.text or other:find(name, 1, true)) -- most need no compiling
    assert(not (may_name and is_named_inside(compile(other), apply, name, other == release.text and code.start_info)))
  end
  local groups = { { [""] = release.text }, release.modules, release.files }
  return describe_files(groups, { [text] = bytecode.canonical(chunk, apply) })
end

-- ---------------------------------------------------------------- the interface

---To be called before the machine gets the state.
---@param code lunode.node.custom.code  of a release, whose `start` is running
---@param machine lunode.node.machine
---@return lunode.node.custom.fingerprinter
function M.begin(code, machine)
  local self = setmetatable({ code = code, machine = machine, roots = {}, initial = {}, restored = {} }, metatable)
  add_roots(self)
  pcall(describe_machine, self, function(holder) -- `finish` fails too, unless `start` removes the cause
    self.initial[holder] = copy(holder)
    return self.initial[holder]
  end)
  return self
end

---The machine has got the state.
function methods:note_restored()
  for holder in next, self.initial do -- into another table
    if not is_large(holder) then
      self.restored[holder] = copy(holder)
    end
  end
end

---REQUIRES: `start` has returned, and the machine has applied no entry since.
---@param version integer  of the machine
---@return string fingerprint
function methods:finish(version)
  add_roots(self)
  table.insert(self.roots, version)
  return machine_half(self) .. " " .. hash_of(pcall(describe_rest, self.code, self.machine.apply))
end

local function is_shared(pattern, one, other)
  local half = type(one) == "string" and one:match(pattern)
  return other ~= nil and half == other:match(pattern) and half ~= nil
end

---Whether two releases apply each entry in the same way.
---@param one string?  a fingerprint
---@param other string?
---@return boolean
function M.has_same_apply(one, other)
  return is_shared("^%x+", one, other)
end

---Whether the two `apply` agree in all that can be seen of them.
---@param one string?  a fingerprint
---@param other string?
---@return boolean
function M.looks_the_same(one, other)
  return is_shared("^%??%x+", one, other)
end

---Whether the same `apply` may still compute other results on other lines.
---@param fingerprint string?
---@return boolean
function M.sees_lines(fingerprint)
  return fingerprint ~= nil and fingerprint:find "+" ~= nil
end

---Whether a release may apply the proposals of another: it has the same `apply`, or could have made them itself.
---@param one any  a fingerprint
---@param other string?
---@return boolean
function M.is_compatible(one, other)
  return is_shared("^%x+", one, other) or is_shared("%x+$", one, other)
end

return M
