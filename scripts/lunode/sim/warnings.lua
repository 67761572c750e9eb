-- The warnings of a simulated test. The module that detects one declares it, and reports it to the world of a seed:
--
--   local IDLE = warnings.declare { scope = "every seed", severity = "strict", text = "node %s served no call" }
--   world.warnings:note(IDLE, calls == 0, node.name)
--
-- lunode.test.seeds.tally combines the seeds by scope, and lunode.test.seeds.findings applies the severity.
-- spec/sim/warnings_spec.lua generates the list in docs/internals/simulator.md from the declarations.

local collections = require "lunode.util.collections"
local fields = require "lunode.sim.fields"

local M = {}

---When a test gets the warning.
---@alias lunode.sim.warning_scope
---| "one seed"    # it applies in any seed
---| "every seed"  # it applies in all seeds
---| "no seed"     # it names a goal that no seed has met; a seed that says nothing about it does not count

---Which tests it fails.
---@alias lunode.sim.warning_severity
---| "defect"    # all, because the program is wrong
---| "strict"    # all without `strict = false`, because the test has checked less than it says
---| "advisory"  # only pedantic ones, because a correct program and a sound spec can get it too

---@class lunode.sim.warning_declaration
---@field text string  a format
---@field scope lunode.sim.warning_scope
---@field severity lunode.sim.warning_severity
---@field manual? string  what the manual adds to the text
---@field is_step? boolean  it is about a step of a directed test, which no other warning about all seeds fails
---@field is_goal? boolean  of `sometimes`: it names its scope itself, and is shown after a failure too
---@field names_run? boolean  it names its run itself
---@field needs_seeds? boolean  a test with fewer seeds than it declares may get it at random
---@field needs_simulator? boolean  it fails no `sim_it` under --real
---@field is_expectable? boolean  it fails no plain `it`, which may expect it and has no option `allow`
---@field is_undecided? boolean  it fails no run that accepts undecided histories

---@class lunode.sim.warning: lunode.sim.warning_declaration
---@field text string  complete
---@field subject string  a test shows one warning for each subject of a scope
---@field applies boolean

local KEYS = fields.set("text scope severity manual is_step is_goal names_run needs_seeds needs_simulator "
  .. "is_expectable is_undecided")
local SCOPES = collections.set_of { "one seed", "every seed", "no seed" }
local SEVERITIES = fields.set "defect strict advisory"

---@type lunode.sim.warning_declaration[]  those of the modules that are loaded
M.declarations = {}

---@param declaration lunode.sim.warning_declaration
---@return lunode.sim.warning_declaration
function M.declare(declaration)
  fields.check("warnings.declare", declaration, KEYS, 2)
  assert(SCOPES[declaration.scope] and SEVERITIES[declaration.severity], "a warning needs a scope and a severity")
  table.insert(M.declarations, declaration)
  return declaration
end

---Makes a warning that applies.
---@param declaration lunode.sim.warning_declaration
---@param subject string?  (default: its text)
---@param ... any  the values for its text
---@return lunode.sim.warning
function M.make(declaration, subject, ...)
  local warning = collections.merge({ applies = true }, declaration)
  warning.manual = nil
  warning.text = declaration.text:format(...)
  warning.subject = subject or warning.text
  return warning
end

---The warnings of one world.
---@class lunode.sim.warnings
---@field private by_scope table<lunode.sim.warning_scope, table<string, lunode.sim.warning>>  and by subject
local methods = {}
local metatable = { __index = methods, __name = "lunode.sim.warnings" }

---@return lunode.sim.warnings
function M.new()
  return setmetatable({ by_scope = { ["one seed"] = {}, ["every seed"] = {}, ["no seed"] = {} } }, metatable)
end

---Adds a warning of the scope "one seed". It replaces an earlier one with the same subject.
---@param declaration lunode.sim.warning_declaration
---@param subject string?  (default: its text)
---@param ... any  the values for its text
function methods:add(declaration, subject, ...)
  local warning = M.make(declaration, subject, ...)
  self.by_scope[declaration.scope][warning.subject] = warning
end

---Tells whether a warning of another scope applies. Once it has not, later calls for the same text change nothing.
---@param declaration lunode.sim.warning_declaration
---@param applies any  counts as a boolean
---@param ... any  the values for its text
function methods:note(declaration, applies, ...)
  local known, text = self.by_scope[declaration.scope], declaration.text:format(...)
  known[text] = known[text] or M.make(declaration, text, ...)
  if not applies then
    known[text].applies = false
  end
end

---@param declaration lunode.sim.warning_declaration
---@param subject string
---@return boolean
function methods:has(declaration, subject)
  return self.by_scope[declaration.scope][subject] ~= nil
end

---Takes back what `add` or `note` has said.
---@param declaration lunode.sim.warning_declaration
---@param subject string  for `note`, the text
function methods:remove(declaration, subject)
  self.by_scope[declaration.scope][subject] = nil
end

---@param scope? lunode.sim.warning_scope  (default: all)
---@return lunode.sim.warning[]  in any order, with those that do not apply
function methods:list(scope)
  local list = {}
  for name, known in pairs(self.by_scope) do
    for _, warning in pairs(name == (scope or name) and known or {}) do
      table.insert(list, warning)
    end
  end
  return list
end

return M
