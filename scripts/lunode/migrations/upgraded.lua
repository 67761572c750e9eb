-- Which of a member's own files are earlier code (migrations/retired). A member is being upgraded while its directory
-- has data but no file EDITION of this edition. Its first successful start writes that file, with the texts that it has
-- loaded. These stay earlier code through restarts and reloads, and any edit makes the script new code.
--
--   EDITION   the edition, and the hash of each text in 16 hex digits, one to a line
--
-- A new directory gets the file without texts. A backup has none, so the files of a restored member are earlier code.

local file_io = require "lunode.file_io"
local hash = require "lunode.hash"
local logger = require "lunode.logger"
local retired = require "lunode.migrations.retired"
local sorted = require "lunode.sorted"

local M = {}

local FILE, MAX_BYTES = "/EDITION", 1 << 20
local MODE = 384 -- 0600

---@class lunode.migrations.upgrade
---@field hashes table<string, true>
---@field is_recorded boolean
---@field is_open boolean  the member is being upgraded, so each text that it loads is added

local member ---@type lunode.migrations.upgrade?  of this process

local function hash_of(text)
  return ("%016x"):format(hash.of(0, text))
end

-- The file KIND marks the store of a plain script.
local function has_store(dir)
  return file_io.read_now(dir .. "/FORMAT", MAX_BYTES) ~= nil and not file_io.read_now(dir .. "/KIND", MAX_BYTES)
end

---@return lunode.migrations.upgrade
local function read(dir)
  local text = file_io.read_now(dir .. FILE, MAX_BYTES) or ""
  local edition, lines = text:match "^(%d+)\n(.*)$"
  if (tonumber(edition) or 0) < retired.EDITION then
    return { hashes = {}, is_recorded = false, is_open = has_store(dir) or has_store(dir .. "/store") }
  end
  local hashes = {}
  for line in lines:gmatch "%x+" do
    hashes[line] = true
  end
  return { hashes = hashes, is_recorded = true, is_open = false }
end

---Whether a member that starts from a directory would take a text as earlier code.
---@param dir string
---@param text string
---@return boolean
function M.would_admit(dir, text)
  local upgrade = read(dir)
  return upgrade.is_open or upgrade.hashes[hash_of(text)] == true
end

---Whether a member of this edition has started from a directory.
---@param dir string
---@return boolean
function M.is_done(dir)
  return read(dir).is_recorded
end

---Makes this process the member of a directory. REQUIRES: it has not opened the store yet.
---@param dir string
function M.open(dir)
  local loaded = member and member.hashes
  member = read(dir)
  if member.is_open and loaded then -- a script is loaded before all options are known
    member.hashes = loaded
  end
end

---Whether a text that this member loads from its own files is earlier code.
---@param text string
---@return boolean
function M.admit(text)
  if not member then
    return false
  elseif member.is_open then
    member.hashes[hash_of(text)] = true
  end
  return member.hashes[hash_of(text)] == true
end

---Ends the upgrade, once the member has started. It blocks, so that the record is on disk before any call is served.
---@param dir string
function M.record(dir)
  if not member or member.is_recorded then
    return
  end
  member.is_recorded, member.is_open = true, false
  local lines = { retired.EDITION, table.unpack(sorted.keys(member.hashes)) }
  local _, err = require("lunode.posix").replace(dir .. FILE, table.concat(lines, "\n") .. "\n", MODE)
  if err then -- the next start tries again
    logger.warn("cannot record the edition of the script: %s", err)
  end
end

return M
