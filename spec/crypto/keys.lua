-- Keys that the openssl command generates, in each form that it and python3-jwt write.

local process = require "lunode.test.process"
local python = require "spec.support.python"
local tmp = require "lunode.test.tmp"

local M = {}

function M.openssl(...)
  local code, out, err = process.run { "openssl", ... }
  assert(code == 0, err)
  return out
end

local JWK = [[
import json
from jwt.algorithms import get_default_algorithms
def answer(name, pem):
    algorithm = get_default_algorithms()[name]
    return json.loads(algorithm.to_jwk(algorithm.prepare_key(pem)))
]]

local KINDS = {
  RS256 = { "RSA", "-pkeyopt", "rsa_keygen_bits:2048" }, EdDSA = { "ED25519" },
  ES256 = { "EC", "-pkeyopt", "ec_paramgen_curve:P-256" }, ES384 = { "EC", "-pkeyopt", "ec_paramgen_curve:P-384" },
  ES512 = { "EC", "-pkeyopt", "ec_paramgen_curve:P-521" },
}

local made = {}

---@param algorithm string  as JWT names it
---@return { private: string, public: string, private_jwk: table, public_jwk: table }
function M.of(algorithm)
  if not made[algorithm] then
    local private = M.openssl("genpkey", "-algorithm", table.unpack(KINDS[algorithm]))
    local public = M.openssl("pkey", "-pubout", "-in", tmp.write(tmp.dir() .. "/key", private))
    local jwks = python.answers(JWK, { { algorithm, private }, { algorithm, public } })
    made[algorithm] = { private = private, public = public, private_jwk = jwks[1], public_jwk = jwks[2] }
  end
  return made[algorithm]
end

return M
