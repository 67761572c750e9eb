-- A node for every model of a workload with weaker guarantees. With one member it is correct, at snapshot isolation,
-- unless the setting `bug` plants an anomaly.
local loop, task = require "lunode.loop", require "lunode.task"

local function serve_sets(self, methods, bug)
  local sets, count = {}, 0
  local function add(key, element)
    count, sets[key] = count + 1, sets[key] or {}
    local is_hit = count % 7 == 0
    if not (is_hit and bug == "drops") then
      table.insert(sets[key], element)
    end
    if is_hit and bug == "repeats" then
      table.insert(sets[key], element)
    elseif is_hit and bug == "invents" then
      table.insert(sets[key], math.type(element) and 1 << 50 or "ghost")
    elseif is_hit and bug == "refuses" then
      return nil, "refused"
    elseif bug == "keeps to itself" and self.id == "n1" and is_hit then
      task.sleep(5) -- the client gives up
    else
      for _, id in ipairs(self.members) do
        if id ~= self.id then
          task.spawn(function()
            task.sleep(self.settings.delay)
            self.peers:call(id, "copy", { key, element })
          end)
        end
      end
    end
  end
  self.peers:serve {
    copy = function(_, key, element)
      sets[key] = sets[key] or {}
      table.insert(sets[key], element)
    end,
  }
  function methods.add(_, key, element) return add(key, element) end
  function methods.broadcast(_, element) return add("", element) end
  function methods.read(_, key)
    if bug == "needs a quorum" and #self.peers:connected() < 2 and loop.now() > 0.5 then
      return nil, "no quorum"
    elseif bug == "hides" and self.id == "n2" then
      return nil, "not ready"
    end
    local set, sum = sets[key or ""] or {}, 0
    for _, element in ipairs(set) do
      sum = sum + (math.type(element) and element or 0)
    end
    return bug == "garbles" and "text" or self.settings.sums and sum or set
  end
  function methods.generate()
    count = count + 1
    return bug ~= "garbles" and { bug == "repeats" and "n" or self.id, count } or nil
  end
end

local function serve_log(methods, bug)
  local logs, committed, count = {}, {}, 0
  function methods.send(_, key, message)
    local log = logs[key] or {}
    logs[key], count = log, count + 1
    local is_hit, offset = count % 7 == 0, 2 * count -- sparse
    if is_hit and bug == "reuses" and log[1] then
      offset = log[#log][1]
    elseif is_hit and bug == "goes back" and log[1] then
      table.insert(log, #log, { log[#log][1] - 1, message })
      return log[#log - 1][1]
    end
    log[#log + 1] = { offset, message }
    if is_hit and (bug == "repeats" or bug == "invents") then
      log[#log + 1] = { offset + 1, bug == "repeats" and message or "ghost" }
    elseif is_hit and bug == "refuses" then
      return nil, "refused"
    end
    return bug == "garbles" and "text" or offset
  end
  function methods.poll(_, key, from)
    local log, entries = logs[key] or {}, {}
    for i, entry in ipairs(log) do
      local is_hidden = bug == "skips" and i == 2 or bug == "drops" and i == #log
      entries[#entries + 1] = (entry[1] >= from or bug == "rewinds") and #entries < 3 and not is_hidden and entry or nil
    end
    return entries
  end
  function methods.commit(_, key, offset)
    committed[key] = bug == "keeps the first commit" and committed[key] or offset + (bug == "commits more" and 1 or 0)
  end
  function methods.committed(_, key) return bug ~= "forgets commits" and committed[key] or nil end
end

local function serve_transactions(self, methods, bug)
  local rows, count = {}, 0 -- a commit replaces the table
  local function commit(writes)
    rows = require("lunode.util.collections").merge(require("lunode.util.collections").merge({}, rows), writes)
  end
  function methods.transaction(_, steps)
    count = count + 1
    local snapshot, writes, results, first, is_hit = rows, {}, {}, {}, count % 7 == 0
    local is_dirty = bug == "writes at once" or bug == "reads uncommitted"
    for i, step in ipairs(steps) do
      local key = step[2]
      task.sleep(loop.random(0, 20) / 1000)
      if step[1] ~= "read" then
        local value = step[3]
        if step[1] == "append" then
          value = { table.unpack(writes[key] or snapshot[key] or {}) }
          table.insert(value, step[3])
        end
        writes[key] = value
        commit { [key] = bug == "writes at once" and value or nil }
        self.state[key] = value
      else
        local is_fresh = is_dirty or bug == "reads the latest" or bug == "repeats reads only"
          or bug == "reads again" and first[key]
        local shown = bug == "reads uncommitted" and loop.now() < 2 and self.state[key]
        first[key] = bug == "repeats reads only" and first[key] or { shown or (is_fresh and rows or snapshot)[key] }
        results[i] = bug ~= "ignores own writes" and writes[key] or first[key][1]
        results[i] = bug == "invents" and is_hit and "ghost" or results[i]
      end
    end
    for key in pairs(bug ~= "never conflicts" and not is_dirty and writes or {}) do
      if rows[key] ~= snapshot[key] then
        return nil, "conflict"
      end
    end
    for key in pairs(self.settings.validates_reads and first or {}) do
      if rows[key] ~= snapshot[key] then
        return nil, "conflict"
      end
    end
    commit(bug ~= "drops" and bug ~= "writes at once" and writes or {})
    if bug == "refuses" and is_hit then
      return nil, "refused"
    end
    return bug == "garbles" or results
  end
end

return require("lunode.node").define {
  name = "weak",
  settings = { bug = "", delay = 0.0, sums = false, validates_reads = false },
  start = function(self)
    local methods = {}
    serve_sets(self, methods, self.settings.bug)
    serve_log(methods, self.settings.bug)
    serve_transactions(self, methods, self.settings.bug)
    self:serve(methods)
  end,
}
