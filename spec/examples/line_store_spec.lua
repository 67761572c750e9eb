-- examples/line_store.lua under faults. line_store_real_spec.lua also runs this file with --real and under busted.

local SCRIPT = "examples/line_store.lua"

local function ask(host, line)
  local stream <close>, err = require("lunode.task").connect(host, 7000, { connect_timeout = 1, read_timeout = 1 })
  if not stream then
    return nil, { message = err, definite = true }
  end
  stream:write(line .. "\n")
  local reply, why = stream:read_line()
  if not reply then
    return nil, why or "closed"
  end
  assert.not_matches("^ERR", reply)
  return reply
end

local function call(_, operation, key, value)
  local reply, err = ask("n1", operation == "write" and ("SET %s %s"):format(key, value) or "GET " .. key)
  return reply and reply:match "^VALUE (.*)", err
end

sim_it("line_store.lua is linearizable, and its backups catch up", function(world)
  world:node("n1", SCRIPT, { "data", "0.0.0.0:7000" })
  world:node("n2", SCRIPT, { "data", "0.0.0.0:7000", "n1:7000" })
  world:node("n3", SCRIPT, { "data", "0.0.0.0:7000", "n1:7000" })
  local workload = world:workload({ "n1:7000" }, "register", { protocol = call })
  world:explore { duration = 5 }
  workload:check()

  world:call(function() -- all logs reach the same length
    local function length_of(host)
      return (ask(host, "INFO") or ""):match "%d+"
    end
    repeat
      require("lunode.task").sleep(0.5)
      local length = length_of "n1"
    until length and length == length_of "n2" and length == length_of "n3"
  end)
end)
