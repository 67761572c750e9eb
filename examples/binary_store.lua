-- A key-value node with a binary protocol, which binary_protocol.lua declares.
--
--   lunode run examples/binary_store.lua --data data --listen 127.0.0.1:7000
--   lunode repl -e 't = tcp("7000", { decoder = require "examples.binary_protocol" })' \
--     -e 't:send { type = "get", key = "a" }' -e 't:read()'
local node = require "lunode.node"
local protocol = require "binary_protocol"

return node.define {
  name = "binary_store",
  start = function(self)
    self:listen {
      decoder = protocol,
      on_message = function(conn, request)
        if request.type == "put" then
          self.store:put(request.key, request.value) -- on disk before the reply is sent
          return { type = "stored" }
        elseif request.type == "get" then
          local value = self.store:get(request.key)
          return { type = value and "value" or "missing", value = value }
        end
        conn:close() -- the client has sent a reply
      end,
      on_error = function(conn, err)
        if not err.code then error(err, 0) end -- a bug
        conn:close() -- the disk is full or damaged, and the protocol has no reply for that
      end,
    }
  end,
}
