-- Turns what a script gives as a callback into a function, as ln_to_callback does for the bindings.

---@param value any  a function, or a callable table such as a spy in a spec
---@return function?  nil for any other value
return function(value)
  if type(value) == "function" then
    return value
  end
  local meta = type(value) == "table" and getmetatable(value)
  return type(meta) == "table" and meta.__call and function(...)
    return value(...)
  end or nil
end
