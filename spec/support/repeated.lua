-- `text:rep(count)` for megabytes. string.rep calls memcpy for each copy, which takes seconds under ASan.

local BLOCK = 1024 -- copies

return function(text, count)
  return text:rep(BLOCK):rep(count // BLOCK) .. text:rep(count % BLOCK)
end
