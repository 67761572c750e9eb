-- A command whose reply comes later, as it asks others first. The connection takes no more commands until then.
local resp = require "lunode.resp"

local M = {}

M.NOTHING = resp.raw("") -- what such a command returns
M.NO_CLIENT = resp.error("ERR this command blocks, so it needs a client connection")

---@param ctx lunode.kv.ctx
---@return (fun(reply: any))? finish  nil: the reply is M.NO_CLIENT
function M.begin(ctx)
  local order = ctx.session and ctx.session.order
  if not order then
    return nil
  end
  local request = order:add(ctx.session.command, nil, 1)
  order:drain()
  return function(reply)
    order:complete(request.number, resp.encode(reply, request.protocol), 1)
  end
end

return M
