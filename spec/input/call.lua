-- Returns the source of a call to a function of the reference, for spec.input.scripts. `source` takes the place of the
-- parameter `replaced`, or else is an extra argument.

-- The source of an argument, by "FUNCTION PARAMETER" or "PARAMETER". All others are "k".
local ARGUMENTS = {
  address = '"127.0.0.1:0"', addresses = "{ address }", args = "{}", callback = "nothing", fn = "nothing",
  clusters = "{ a = { address } }", file = '"service.lua"', handler = "nothing", host = "host", members = "1",
  method = '"GET"', methods = "{}", model = '"register"', objects = "{}", path = '"node.lua"', port = "port",
  position = "1", private_key = '("k"):rep(32)', record = '{ id = "k" }', routes = "{}", seconds = "1", source = "nil",
  target = '"/"', ttl = "5", url = "url", world = "sim.new()", ready = "nil",
  delay = "3600", interval = "nil", expiry = "nil", kind = "nil", given = "nil", options = "nil", n = "1", max = "nil",
  claims = "{}", ["crypto.digest name"] = '"md5"', ["crypto.hmac name"] = false, ["crypto.sign name"] = false,
  callbacks = "{}", machine = "{}", ["loop.signal name"] = '"WINCH"',
  ["http.websocket url"] = '"ws" .. url:sub(5)', ["node.peers:call id"] = "self.id",
  ["node.peers:write id"] = "self.id", ["service.table:page name"] = "nil", ["sim.world:node name"] = '"new"',
  ["sim.world:workload addresses"] = '{ "k:7000" }',
  ["node.self:listen name"] = false, ["node.self:bind name"] = false, ["redis.connect address"] = "address",
}

-- A script that visibly requires lunode.node would be run as a node.
local function call(fn, replaced, source)
  local list = {}
  for _, param in ipairs(fn.params) do
    local own = ARGUMENTS[fn.id .. " " .. param.name]
    list[#list + 1] = param == replaced and source or own ~= false and (own or ARGUMENTS[param.name] or '"k"') or nil
  end
  list[#list + 1] = not replaced and source or nil
  return (fn.is_method and 'objects["%s"]:%s(%s)' or 'require("lunode." .. "%s").%s(%s)'):format(fn.owner, fn.name,
    table.concat(list, ", "))
end

return call
