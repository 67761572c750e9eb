-- What bindings/fuzz/json.c does with an input: what can be read can be written, and read again as the same.

local json = require "lunode.json"

return function(choice, text)
  local value, err, code = json.decode(text, { max_depth = choice % 100 + 1 })
  if value == nil then
    assert(type(err) == "string" and code == "EPROTO", "no reason why it is refused")
    return
  end
  local written = json.encode(value, choice >= 128 and " " or nil)
  assert(utf8.len(written), "the text is not UTF-8")
  assert(json.encode((json.decode(written))) == json.encode(value), "it does not say the same again")
end
