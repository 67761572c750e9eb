-- The helper for the stock `busted` command: `helper = "lunode.test.busted"` in a .busted file.

-- A helper gets only busted's public functions, and none of them changes how a test's body is called. The core is the
-- upvalue through which they are looked up.
local _, core = debug.getupvalue(getmetatable(require "busted").__index, 1)
if type(core) ~= "table" or type(core.safe) ~= "function" then
  error("lunode.test.busted does not work with this version of busted; run the specs with `lunode test`", 0)
end

require("lunode.test.harness").extend(core)
require("lunode.test.luacov").attach(core)
