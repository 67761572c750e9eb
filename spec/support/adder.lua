-- A protocol for specs. A reply has no type on the wire, so `state` keeps the types of the requests in flight.

local function remember(state, name)
  state[#state + 1] = name
end

return {
  frame = { length = 2 },
  decode = function(frame, state, is_request)
    if not is_request then
      return { type = table.remove(state, 1) .. "ed", sum = (">i4"):unpack(frame) }
    end
    local name, a, b = (">s1i4i4"):unpack(frame)
    remember(state, name)
    return { type = name, a = a, b = b }
  end,
  encode = function(message, state, is_request)
    if not is_request then
      table.remove(state, 1)
      return (">i4"):pack(message.sum)
    end
    remember(state, message.type)
    return (">s1i4i4"):pack(message.type, message.a, message.b)
  end,
}
