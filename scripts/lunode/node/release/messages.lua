-- The words in which members and commands speak of releases.

local collections = require "lunode.collections"
local releases = require "lunode.node.release"

local M = {}

---@param name string
---@return string
function M.label(name)
  return name == releases.FILES and "the plain files" or "release " .. name
end

---The command that gives members a release that another one has. It needs no files, and repeating it changes nothing,
---whereas a second `--rollback` would undo the first.
---@param name string
---@param data string?  the directory that has all members, quoted
---@return string
function M.catch_up(name, data)
  local option = name == releases.FILES and "--plain-files" or "--rollback --to " .. name
  return ("lunode deploy %s %s"):format(option, data or "DATA…")
end

---The warning for a custom machine whose members change their code at different entries.
---@param cause string
---@param remedy string  besides a higher version
---@return string
function M.no_boundary(cause, remedy)
  return ("%s, so the log cannot say which code applies an entry; if `apply` differs and its `version` does not, "
    .. "acknowledged writes may change. Raise `version`, or %s"):format(cause, remedy)
end

---@param old string[]  the commands of the running code
---@param new string[]
---@return string? warning
function M.removed_commands(old, new)
  local is_kept, removed = collections.set_of(new), {}
  for _, name in ipairs(old) do
    if not is_kept[name] then
      removed[#removed + 1] = name
    end
  end
  return removed[1] and "the new code removes these commands: " .. table.concat(removed, ", ")
end

return M
