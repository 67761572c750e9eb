-- Asks Debian's Python for reference results, and generates input to ask about.

local crypto = require "lunode.crypto"
local json = require "lunode.json"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"

local M = {}

local MAIN = [[

import json, sys
print(json.dumps([answer(*case) for case in json.load(open(sys.argv[1]))]))
]]

---Calls the function `answer` of a Python program with the arguments of each case.
---@param source string
---@param cases any[][]
---@return any[] results
function M.answers(source, cases)
  local code, out, err = process.run {
    "/usr/bin/python3", "-W", "ignore", "-c", source .. MAIN, tmp.write(tmp.dir() .. "/cases", json.encode(cases)),
  }
  assert(code == 0, err)
  local results = json.decode(out)
  assert(#results == #cases and #cases > 0)
  return results
end

M.hex, M.from_hex = crypto.hex, crypto.from_hex

---Bytes that range from random to very repetitive.
---@param chance spec.prng
---@param max integer  of their length
function M.bytes(chance, max)
  local size, letters, parts = chance:int(0, chance:pick { 3, 200, max }), chance:pick { 1, 255 }, {}
  local length = 0
  while length < size do
    parts[#parts + 1] = string.char(chance:int(0, letters)):rep(chance:pick { 1, 1, 1, 1 + size // 20 })
    length = length + #parts[#parts]
  end
  return table.concat(parts):sub(1, size)
end

---Cuts, extends or changes a string that is not empty.
---@param chance spec.prng
---@param text string
function M.damage(chance, text)
  local at = chance:int(1, #text)
  return chance:pick {
    text:sub(1, at - 1), text .. string.char(chance:int(0, 127)), text:sub(1, at - 1) .. text:sub(at + 1),
    text:sub(1, at - 1) .. string.char(text:byte(at) ~ 1 << chance:int(0, 6)) .. text:sub(at + 1),
  }
end

---Splits a string at random places.
---@param chance spec.prng
---@param text string
---@return string[]
function M.chunks(chance, text)
  local chunks, at = {}, 1
  while at <= #text do
    local size = chance:int(0, chance:pick { 3, #text })
    chunks[#chunks + 1], at = text:sub(at, at + size - 1), at + size
  end
  return chunks
end

return M
