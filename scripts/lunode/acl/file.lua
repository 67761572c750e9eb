-- Users as a file has them, a line each: `user alice on #… ~* +@all`, as ACL LIST shows them. Touches no file: who
-- starts the node gives it two functions for that.
local accounts = require "lunode.acl.check"
local rules = require "lunode.acl.rules"

local M = {}

local UNCHANGED = "WARNING: ACL errors detected, no change to the previously active ACL rules was performed"

---@class lunode.acl.file
---@field path string
---@field read fun(): string?, string?   its text, or why there is none
---@field write fun(text: string): boolean?, string?

-- A line: its user, or nil and what is wrong.
local function parse_line(line, known, vocabulary)
  local words = {}
  for word in line:gmatch "%S+" do
    words[#words + 1] = word
  end
  local name = words[2]
  if words[1] ~= "user" or not name then
    return nil, " should start with user keyword followed by the username. "
  elseif known[name] then
    return nil, (" WARNING: Duplicate user '%s'. "):format(name)
  end
  local user, ops = rules.new(name), rules.merge(rules.without_alldbs(table.move(words, 3, #words, 1, {})))
  if not ops then
    return nil, ": Unmatched parenthesis in selector definition. "
  end
  for _, op in ipairs(ops) do
    local fault = rules.apply(user, op, vocabulary)
    if fault then
      return nil, op:find "^[+-]" and (": Error in applying operation '%s': %s. "):format(op, fault)
        or (": %s. "):format(fault)
    end
  end
  return user
end

---Reads the file.
---@param file lunode.acl.file
---@param vocabulary lunode.acl.vocabulary
---@return string[]? words  (name, rules)…
---@return string? err  all that is wrong, in one line
---@return string? text  that it has read
function M.load(file, vocabulary)
  local text, why = file.read()
  if not text then
    return nil, ("Error loading ACLs, opening file '%s': %s"):format(file.path, why)
  elseif not text:find "%S" then
    return nil, ("%s is empty; if it is meant to define no users, put a comment in it"):format(file.path)
  end
  local words, faults, known, number = {}, {}, {}, 0
  for line in (text .. "\n"):gmatch "(.-)\n" do
    number = number + 1
    if line:find "^%s*[^%s#]" then
      local user, fault = parse_line(line, known, vocabulary)
      if user then
        known[user.name] = true
        words[#words + 1], words[#words + 2] = user.name, rules.describe(user)
      else
        faults[#faults + 1] = ("%s:%d%s"):format(file.path, number, fault)
      end
    end
  end
  if #faults > 0 then
    return nil, table.concat(faults) .. UNCHANGED
  end
  return words, nil, text
end

---As `load`, for the start of a node and for a reload: a file that would make `requirepass` ineffective is refused.
---@param file lunode.acl.file
---@param vocabulary lunode.acl.vocabulary
---@param password? string
---@return string[]? words
---@return string? err
---@return string? text
function M.configured(file, vocabulary, password)
  local words, err, text = M.load(file, vocabulary)
  for i = 1, words and (password or "") ~= "" and #words or 0, 2 do
    local user = words[i] == "default" and rules.parse("default", words[i + 1], vocabulary)
    if user and user.passwords[1] and not accounts.is_right(user, password) then
      return nil,
        ("%s gives the default user a password that differs from requirepass; remove one of them"):format(file.path)
    end
  end
  return words, err, text
end

---The lines that define users, with single spaces. `default` has one in any case, because its absence is a rule too.
---@param text string  of a valid file
---@return table<string, string> lines  by user name
function M.lines(text)
  local lines = { default = "" }
  for line in text:gmatch "[^\n]+" do
    local name = line:match "^%s*user%s+(%S+)"
    if name then
      lines[name] = (" " .. line .. " "):gsub("%s+", " ")
    end
  end
  return lines
end

---@param user lunode.acl.user
---@return string
function M.line(user)
  return ("user %s %s"):format(user.name, rules.describe(user))
end

---@param file lunode.acl.file
---@param users lunode.acl.user[]
---@return string? text  that it has written
---@return string? err
function M.save(file, users)
  local lines = {}
  for comment in (file.read() or ""):gmatch "%f[^\n\0][ \t]*(#[^\n]*)" do
    lines[#lines + 1] = comment .. "\n"
  end
  for _, user in ipairs(users) do
    lines[#lines + 1] = M.line(user) .. "\n"
  end
  local text = table.concat(lines)
  local ok, err = file.write(text)
  return ok and text or nil, err
end

return M
