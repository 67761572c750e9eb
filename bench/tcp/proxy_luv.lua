-- proxy_luv.lua PORT TARGET_PORT: examples/proxy.lua on luv, for a stock lua5.4.

local uv = require "luv"

local function close(pair)
  for _, socket in ipairs(pair) do
    if not socket:is_closing() then
      socket:close()
    end
  end
end

local function forward(from, to, pair)
  local on_read

  local function resume(err)
    if err then
      close(pair)
    elseif not from:is_closing() then
      from:read_start(on_read)
    end
  end

  function on_read(err, data)
    if data then
      local sent = to:try_write(data) or 0
      if sent < #data then
        from:read_stop()
        to:write(data:sub(sent + 1), resume)
      end
    elseif err or pair.is_half_closed then
      close(pair)
    else
      pair.is_half_closed = true
      to:shutdown()
    end
  end

  from:nodelay(true)
  from:read_start(on_read)
end

local server = uv.new_tcp()
assert(server:bind("127.0.0.1", tonumber(arg[1])))
assert(server:listen(511, function()
  local front, back = uv.new_tcp(), uv.new_tcp()
  local pair = { front, back, is_half_closed = false }
  server:accept(front)
  back:connect("127.0.0.1", tonumber(arg[2]), function(err)
    if err then
      return close(pair)
    end
    forward(front, back, pair)
    forward(back, front, pair)
  end)
end))
uv.run()
