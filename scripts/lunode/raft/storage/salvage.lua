-- Replaces a member's damaged log, at the start, by one with the entries that can be trusted. Part of storage.lua.
--
-- Damage before the checkpoint's entry loses nothing: the store has those entries, and the checkpoint has the term. Any
-- other damage may have taken acknowledged entries or a vote. The member then keeps the entries before the damage, like
-- an older disk image, and is outdated: it abstains until its peers have told it what it may have promised
-- (repair.lua). See "Protocol-Aware Recovery for Consensus-Based Storage" (FAST 2018).

local configs = require "lunode.raft.core.config"
local core = require "lunode.raft.core"
local guarded_log = require "lunode.raft.guarded_log" --[[@as lunode.raft.guarded_log]]
local log = require "lunode.log"

local M = {}

---bindings/io/log.c. `open` is that of lunode.log, with a guard of core/log/log_mark.h.
---@class lunode.raft.guarded_log
---@field open fun(dir: string, options: lunode.log_options, guard: string): lunode.log_handle?, string?, lunode.code?
---@field free_bytes fun(dir: string): number?, number?  of its disk, and the size of that, before a log is opened

---@class lunode.raft.salvage
---@field entries lunode.log_finding[]  those after the base
---@field term integer
---@field is_complete boolean

---Reads what is left of a log.
---@param dir string
---@param base lunode.raft.snapshot_meta  an entry that the state includes
---@return lunode.raft.salvage?
function M.read(dir, base)
  local entries, last, term = {}, 0, math.max(base.term, base.current_term or 0)
  local prefix, base_at, damage_at = nil, 0, 0 ---@type any, integer|false, integer
  local function after_base()
    local list = {}
    while base.index + #list < last and entries[base.index + #list + 1] do
      list[#list + 1] = entries[base.index + #list + 1]
    end
    return base_at and list or {}
  end
  local report = log.check(dir, function(found)
    local at = found.segment << 32 | found.offset
    term = math.max(term, found.term or 0)
    if found.kind == "damage" then
      prefix, damage_at = prefix or after_base(), math.max(damage_at, at)
    elseif found.kind == "entry" then
      last, entries[found.index] = found.index, found.index > base.index and found or nil
      if found.index == base.index then -- another term: a crash has interrupted the installation of a snapshot
        base_at = found.term == base.term and at
      end
    elseif found.kind == "truncate suffix" or found.kind == "reset" then
      last = found.index
    end
  end)
  if not report then
    return nil
  end
  local is_complete = prefix ~= nil and base.current_term ~= nil and (base_at or 0) > damage_at
  return {
    entries = (is_complete or not prefix) and after_base() or prefix, term = math.max(term, report.state_term),
    is_complete = is_complete,
  }
end

---Whether no other member can have what is lost.
---@param found lunode.raft.salvage
---@param base lunode.raft.snapshot_meta
---@param id string
---@param rows table<string, string>  the metadata, which name every peer that this member has met
---@return boolean
function M.is_only_voter(found, base, id, rows)
  local text = base.config
  for _, entry in ipairs(found.entries) do
    text = entry.type == core.CONFIG and entry.payload or text
  end
  local config = assert(configs.decode(text))
  for row in pairs(found.is_complete and {} or rows) do -- in any order
    local peer = row:match "^disk/(.+)"
    if peer and not config.removed[peer] then
      return false -- a lost entry may have made it a voter
    end
  end
  return #config.voters == 1 and config:is_voter(id)
end

---Writes the new log durably. The old segments stay in the directory.
---@param dir string
---@param options lunode.log_options
---@param found lunode.raft.salvage
---@param base lunode.raft.snapshot_meta
---@param id string  gets the vote of the last term, so that no second candidate does
---@return boolean? ok
---@return string? err, lunode.code? code
function M.write(dir, options, found, base, id)
  local handle, err, code = guarded_log.open(dir, options, "replaced")
  if not handle then
    return nil, err, code
  end
  local _ <close> = handle
  local ok ---@type any
  ok, err, code = handle:set_state(found.term, id)
  if ok then
    ok, err, code = handle:truncate_prefix(base.index, base.term)
  end
  for _, entry in ipairs(found.entries) do
    if ok then
      ok, err, code = handle:append(entry.type, entry.payload, entry.term)
    end
  end
  if not ok then
    return nil, err, code
  end
  return handle:close()
end

return M
