-- Checks transactions at read uncommitted, read committed and snapshot isolation (Adya, "Weak Consistency", 1999).
-- Each level forbids some reads, and some cycles among the dependencies that lunode.sim.history.serializable finds.
--
-- Keys are lists or registers. A register shows less of the order of its writes: only that a write follows what its
-- transaction has read, and that the final value comes last.

local anomaly = require "lunode.sim.history.anomaly"
local collections = require "lunode.util.collections"
local serializable = require "lunode.sim.history.serializable"
local values = require "lunode.sim.history.values"

local M = { levels = {} }

local show, label = values.show, serializable.label

local UNCOMMITTED, COMMITTED, SNAPSHOT = 1, 2, 3
local INITIAL = {} -- the version of a key before its first write
-- By level: the cycle that it forbids, and the kinds of dependency in it.
local CYCLES = {
  { "write cycle (G0)", { ww = true } },
  { "circular information flow (G1c)", { ww = true, wr = true } },
  { "read skew (G-single or G-nonadjacent)", { ww = true, wr = true, rw = true } },
}

local function found(name, sentence, key, value, op, other)
  local text = sentence:format(show(key), value == INITIAL and "nil" or show(value))
  text = ("%s:\n  %s"):format(text, label(op))
  if other and other ~= op then
    text = ("%s\n  %s"):format(text, label(other))
  end
  if value == INITIAL or value == nil then
    value = key
  end
  return { name = name, op = op, needle = value, text = text }
end

-- The last write of another transaction that a read has seen; nil if its own write of a register hides that.
local function version_of(list, read)
  if list.is_register and read.own[1] ~= nil then
    return nil
  end
  local version = read.list[#read.list - #read.own]
  return version == nil and INITIAL or version
end

local function check_register(list, read, level)
  local value, op = read.list[1], read.op
  local writer = value ~= nil and list.writers[value] or nil
  if value ~= nil and not writer then
    return found("phantom", "%s has %s, which no transaction wrote", list.key, value, op)
  elseif value ~= read.own[#read.own] and (read.own[1] ~= nil or writer == op) then
    return found("internal inconsistency", "%s has %s, against its transaction's own writes", list.key, value, op)
  elseif writer and writer.status == "failed" and level >= COMMITTED then
    return found("aborted read (G1a)", "%s has %s of a transaction that failed", list.key, value, op, writer)
  end
end

local function check_versions(list, level, finals)
  local is_writer, is_replaced, versions, updaters = {}, {}, {}, {}
  for _, value in ipairs(list.appended) do
    is_writer[list.writers[value]], is_replaced[list.previous[value] or list] = true, true
  end
  for _, read in ipairs(list.reads) do
    local op, version = read.op, version_of(list, read)
    local own_level = finals[op] and math.max(level, COMMITTED) or level -- nothing is uncommitted in the end
    local wrong = list.is_register and check_register(list, read, own_level)
    if wrong then
      return wrong
    elseif is_replaced[version] and own_level >= COMMITTED then
      return found("intermediate read (G1b)", "%s was read at %s, which was not the last write of its transaction",
        list.key, version, op, list.writers[version])
    elseif version ~= nil and level >= SNAPSHOT then
      if versions[op] ~= nil and versions[op] ~= version then
        return found("non-repeatable read", "%s changed to %s within a transaction", list.key, version, op)
      elseif is_writer[op] and (updaters[version] or op) ~= op then
        return found("lost update", "two transactions updated %s after both had read it at %s", list.key, version, op,
          updaters[version])
      end
      versions[op], updaters[version] = version, is_writer[op] and op or updaters[version]
    end
  end
end

-- A dependency on a later write stands for the one on the next write, and those between the writes.
local function add_dependencies(edges, list, finals)
  local function add(from, to, kind, why)
    if from and to and from ~= to then
      edges[from] = edges[from] or {}
      table.insert(edges[from], { to = to, kind = kind, why = why, key = list.key })
    end
  end
  local committed, successors, final = {}, {}, nil
  for _, value in ipairs(list.appended) do
    committed[#committed + 1] = list.writers[value].status == "ok" and list.writers[value] or nil
  end
  local is_committed = collections.set_of(committed)
  for _, read in ipairs(list.reads) do
    local version = version_of(list, read)
    final = finals[read.op] and read or final
    if version ~= nil and is_committed[read.op] then
      successors[version] = read.op
    end
    add(list.writers[version], read.op, "wr", "its write of %s was read by")
  end
  local last = final and list.writers[final.list[1]]
  for _, writer in ipairs(committed) do
    if last and writer.call < final.op.call then
      add(writer, last, "ww", "its write of %s was replaced by the final one of")
    end
  end
  for _, read in ipairs(list.reads) do
    local version, later = version_of(list, read), {}
    if version == INITIAL then
      later = committed
    elseif version ~= nil then
      later[1] = successors[version]
      if list.writers[version] ~= last then
        later[#later + 1] = last
      end
    end
    for _, writer in ipairs(later) do
      add(read.op, writer, "rw", "it read %s without the write of")
    end
  end
end

-- Snapshot isolation allows a cycle if it has two anti-dependencies in a row (Fekete et al., "Making Snapshot Isolation
-- Serializable", 2005). So an anti-dependency leads to a copy of its transaction, from which no other one starts.
local function restrict(operations, edges, kinds)
  local graph, copies = {}, {}
  for _, op in ipairs(operations) do
    copies[op] = setmetatable({}, { __index = op })
  end
  for _, op in ipairs(operations) do
    local all, others = {}, {}
    for _, edge in ipairs(edges[op] or {}) do
      if kinds[edge.kind] and edge.kind == "rw" then
        all[#all + 1] = { to = copies[edge.to], why = edge.why, key = edge.key, kind = edge.kind }
      elseif kinds[edge.kind] then
        all[#all + 1], others[#others + 1] = edge, edge
      end
    end
    graph[op], graph[copies[op]] = all, others
  end
  return graph
end

-- The result of a transaction without reads is ignored.
local function find_malformed(operations, needs_lists)
  for _, op in ipairs(operations) do
    local has_steps = op.status == "ok" and type(op.args[1]) == "table"
    for i, step in ipairs(has_steps and op.args[1] or {}) do
      if step[1] == "read" and (type(op.result) ~= "table" or needs_lists and not values.is_list(op.result[i])) then
        local sentence = "A transaction must return a table with the %s of each read at the position of its step"
        return anomaly.new("malformed result", sentence:format(needs_lists and "list" or "value"), { op })
      end
    end
  end
end

-- Rewrites the reads of a key as if it had begun empty.
local function remove_initial(list, initial)
  if not (list.is_register or values.is_list(initial)) then
    error("`initial` must be a list, because the transactions append to lists", 0)
  end
  list.longest = {}
  for _, read in ipairs(list.reads) do
    if not list.is_register then
      for i, value in ipairs(initial) do
        if read.list[i] ~= value then
          return found("lost write", "%s lacks its initial element %s", list.key, value, read.op)
        end
      end
      read.list = table.move(read.list, #initial + 1, #read.list, 1, {})
    elseif read.list[1] == initial and not list.writers[initial] then
      read.list = {}
    end
    if #read.list > #list.longest then
      list.longest = read.list
    end
  end
end

local function check_key(list, level, finals, initial)
  local lost = initial ~= nil and remove_initial(list, initial)
  if lost then
    return lost
  elseif not list.is_register then
    local text, op, name, value = serializable.check_reads(list, level == UNCOMMITTED)
    if text then
      return { name = name, text = text, op = op, needle = value }
    end
  end
  return check_versions(list, level, finals)
end

---@param operations lunode.sim.history.operation[]
---@param level integer
---@param finals table<table, true>  the transactions that have read the final state
---@param initial? any  the value of each key before its first write
---@return lunode.sim.history.anomaly?
local function find(operations, level, finals, initial)
  local lists = serializable.lists_of(operations, true)
  for _, list in ipairs(lists) do
    local wrong = check_key(list, level, finals, initial)
    if wrong then
      return wrong
    end
    local kept = {} -- a dirty read may have shown appends that were rolled back
    for _, value in ipairs(list.longest) do
      if level > UNCOMMITTED or list.writers[value].status == "ok" then
        table.insert(kept, value)
      end
    end
    list.longest = kept
  end
  local has_registers = lists[1] and lists[1].is_register
  local edges = has_registers and {} or serializable.dependencies(operations, lists)
  for _, list in ipairs(has_registers and lists or {}) do
    add_dependencies(edges, list, finals)
  end
  for i = 1, level do
    local graph = restrict(operations, edges, CYCLES[i][2])
    local op = serializable.find_on_cycle(operations, graph)
    if op then
      local text, earliest, value = serializable.explain(op, graph)
      return { name = CYCLES[i][1], text = text, op = earliest, needle = value }
    end
  end
end

-- ---------------------------------------------------------------- for workloads

-- Judges the final read of a key. `writes` has the steps that write it, with their transactions.
local function check_final(read, position, writes)
  local key, value = read.args[1][position][2], read.result[position]
  for _, write in ipairs(writes) do
    local op, element = write.op, write.step[3]
    local is_due = op.status == "ok" and op.ret < read.call
    if write.step[1] == "write" then
      if is_due and value == nil then
        return anomaly.new("lost write", "A write of %s was committed, but a final read finds no value", { read, op },
          key)
      end
    elseif not collections.index_of(value, element) then
      if is_due then
        return anomaly.new("lost write", "The append of %s to %s was committed, but a final read lacks it",
          { read, op }, element, key)
      end
    elseif op.status == "failed" then
      return found("aborted read (G1a)", "%s has %s of a transaction that failed", key, element, read, op)
    end
  end
end

local function converge(operations, level, keys)
  local finals, writes, intern = {}, {}, values.interner()
  for _, op in ipairs(operations) do
    for _, step in ipairs(op.args[1]) do
      writes[step[2]] = writes[step[2]] or {}
      if step[1] ~= "read" then
        table.insert(writes[step[2]], { op = op, step = step })
      end
    end
  end
  for _, views in ipairs(keys) do
    local first = views[1][1]
    for _, view in ipairs(views) do
      local read = view[1]
      for i, step in ipairs(read.args[1]) do
        local wrong = check_final(read, i, writes[step[2]])
        if wrong then
          return wrong
        elseif intern(read.result[i]) ~= intern(first.result[i]) then
          return anomaly.new("divergence", "Final reads find both %s and %s in %s", { read, first }, read.result[i],
            first.result[i], step[2])
        end
      end
    end
    finals[first] = true
  end
  return find(operations, level, finals)
end

local function value_in(read, key)
  for i, step in ipairs(read.args[1]) do
    if step[2] == key and type(read.result) == "table" then
      return read.result[i]
    end
  end
end

local function do_all_have(reads, key, value)
  for _, read in ipairs(reads) do
    if value_in(read, key) ~= value then
      return false
    end
  end
  return true
end

-- A read misses a write of a register if it finds no value, or an earlier one on which the members do not settle.
local function lacks(writes, latest)
  local began = {}
  for _, op in ipairs(writes) do
    for _, step in ipairs(op.args[1]) do
      if step[1] == "write" then
        began[step[3]] = op.call
      end
    end
  end
  local function lacks_step(value, step)
    if step[1] == "append" then
      return not (values.is_list(value) and collections.index_of(value, step[3]))
    elseif value == nil then
      return true
    end
    local is_earlier = (began[value] or math.huge) < began[step[3]]
    return is_earlier and not do_all_have(latest, step[2], value)
  end
  return function(read, write)
    for _, step in ipairs(write.args[1]) do
      if step[1] ~= "read" and lacks_step(value_in(read, step[2]), step) then
        return true
      end
    end
    return false
  end
end

local function checker(level, needs_lists)
  return {
    find = function(ops, initial) return find_malformed(ops, needs_lists) or find(ops, level, {}, initial) end,
    converge = function(ops, keys) return converge(ops, level, keys) end,
    lacks = lacks,
  }
end

for level, name in ipairs { "read_uncommitted", "read_committed", "snapshot_isolation" } do
  M.levels[name] = { any = checker(level, false), lists = checker(level, true) }
end

---@type lunode.sim.history.checker
M.strictly_serializable = {
  find = function(operations)
    local named = M.levels.snapshot_isolation.lists.find(operations)
    if named then
      return named
    end
    local text, op, value = serializable.check(operations)
    return text and { name = "dependency cycle", text = text, op = op, needle = value }
  end,
}

return M
