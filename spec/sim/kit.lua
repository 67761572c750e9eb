-- Reads the warnings of a world. Contains no specs.

local M = {}

-- The texts of the warnings of the scope "one seed", by subject.
function M.warnings(world)
  local texts = {}
  for _, warning in ipairs(world.warnings:list "one seed") do
    texts[warning.subject] = warning.text
  end
  return texts
end

-- Whether the world has met the goal of each warning of the scope "no seed", by its text.
function M.goals(world)
  local is_met = {}
  for _, warning in ipairs(world.warnings:list "no seed") do
    is_met[warning.text] = not warning.applies
  end
  return is_met
end

return M
