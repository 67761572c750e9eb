-- The map as a table machine. The first entry of version 2 converts all records.

package.path = "lib/?.lua;" .. package.path
local edition = require "edition"
local node = require "lunode.node"
local policy = require "policy"
local records = require "records"
local task = require "lunode.task"

local function apply(state, command, entry)
  if entry.version > state.shape then
    for key, record in pairs(state.records) do
      state.records[key] = records.convert(record)
    end
    state.shape = entry.version
  end
  local old = command.appends and state.records[command.key] or nil
  local record, length = records.append(old, command.text, state.shape)
  state.records[command.key] = record
  return length
end

local function start(self)
  local map = { shape = 1, records = {} }
  local raft = self:replicate { version = edition.shape, forward = true, state = map, apply = apply }
  self.state.bell = self.state.bell or task.event()

  local function write(command)
    if not policy.allows(command.text) then
      return nil, "the text is too long"
    end
    return raft:propose(command)
  end

  local function stored(_, key)
    assert(raft:read())
    return map.records[key]
  end

  self:serve {
    put = function(_, key, text) return write { key = key, text = text } end,
    append = function(_, key, text) return write { key = key, text = text, appends = true } end,
    get = function(ctx, key) return records.decode(stored(ctx, key), map.shape) end,
    stored = stored,
    label = function() return policy.label(self.settings) end,
    wait = function() return self.state.bell:wait() end,
    ring = function(_, text)
      self.state.bell:resolve(text)
      return true
    end,
  }
end

return node.define {
  name = "map", settings = { region = { type = "string" }, signing_key = { type = "secret" } }, start = start,
}
