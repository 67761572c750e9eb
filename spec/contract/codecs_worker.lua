-- A worker's module for crypto_spec.lua.

local compress = require "lunode.compress"
local crypto = require "lunode.crypto"
local date = require "lunode.date"
local jwt = require "lunode.jwt"

return {
  round_trip = function(time)
    local public, private = crypto.keypair()
    local key = { kty = "OKP", crv = "Ed25519", x = crypto.base64url(public), d = crypto.base64url(private) }
    local token = compress.gunzip(compress.gzip(jwt.sign({ at = date.format(time) }, key)))
    return { jwt.verify(token, key, { require_exp = false }).at, #crypto.digest("sha1", token), #crypto.uuid(7) }
  end,
}
