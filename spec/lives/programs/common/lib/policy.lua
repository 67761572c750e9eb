-- What depends on the data file, the setting and the secret.

local crypto = require "lunode.crypto"
local edition = require "edition"
local json = require "dkjson"

local M = {}

local limits = json.decode(assert(require("lunode.file").read "limits.json"))

function M.allows(text)
  return #text <= limits.max_text
end

---Tells a client all that this member runs with.
function M.label(settings)
  local signature = crypto.hex(crypto.hmac(settings.signing_key, edition.name))
  return ("%s %d %s %s"):format(edition.name, limits.max_text, settings.region, signature)
end

return M
