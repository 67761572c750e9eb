-- Several operations as one call, for MULTI … EXEC: all of them take effect, or none. The arguments of the call are
-- lists, each with the name of an operation and its arguments.

local errors = require "lunode.rpc.errors"
local msgpack = require "lunode.msgpack"

local M = {}

M.NAME = "service.transaction"

---Calls `fn` for each operation, until it returns an error.
---@param args table
---@param fn fun(name: string, args: table): lunode.rpc.error?
---@return lunode.rpc.error?
function M.each(args, fn)
  for i = 1, args.n or #args do
    local step = args[i]
    if type(step) ~= "table" or type(step[1]) ~= "string" then
      return errors.definite("EINVAL", M.NAME .. " takes lists, each with an operation and its arguments")
    end
    local err = fn(step[1], table.move(step, 2, #step, 1, { n = #step - 1 }))
    if err then
      return err
    end
  end
end

---@param definition lunode.service
---@param op lunode.service.operation
---@return fun(ctx: lunode.service.context, ...: any[]): any
function M.handler(definition, op)
  return function(ctx, ...)
    local results = {}
    local err = M.each(table.pack(...), function(name, args)
      local handler = definition.write[name] or definition.read[name]
      if not handler then
        return errors.definite("ENOMETHOD", ("%s has no operation %s"):format(definition.name, name))
      end
      op.is_writable = definition.write[name] ~= nil
      local result, message, code = handler(ctx, table.unpack(args, 1, args.n))
      if result == nil and type(message) == "table" and (message.message or message.code) then
        error(code and { code = code, message = message.message } or message) -- as the executor reads it
      elseif result == nil and message ~= nil then
        error { code = code, message = message }
      end
      results[#results + 1] = msgpack.decode_own(msgpack.encode(result)) -- a later step might change the same table
    end)
    return err and error(err) or results
  end
end

return M
