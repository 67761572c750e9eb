-- Finds the breaks that CHANGELOG.md does not mention.

local tmp = require "lunode.test.tmp"

local M = {}

-- The words in backquotes in the section of the newest version.
local function quoted_words(text)
  local words = {}
  for quoted in text:match "\n## (.-)\n## ":gmatch "`([^`]+)`" do
    for word in quoted:gmatch "[%w_-]+" do
      words[word] = true
    end
  end
  return words
end

---Whether the newest version's section has the name in backquotes.
---@param name string
---@return boolean
function M.mentions(name)
  return quoted_words(assert(tmp.read "CHANGELOG.md"))[name] == true
end

return M
