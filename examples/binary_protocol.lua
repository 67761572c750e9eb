-- The protocol of binary_store.lua, for its server, its clients and the tools that show traffic.
--
--   frame = length:u16 crc:u32 code:u8 fields      big-endian; the CRC-32C covers the code and the fields
local crc32c = require("lunode.hash").crc32c

local KINDS = { -- by code: the format of the fields for string.pack, and their names
  { type = "get", format = ">s1", "key" },
  { type = "put", format = ">s1s2", "key", "value" },
  { type = "value", format = ">s2", "value" },
  { type = "missing", format = "" },
  { type = "stored", format = "" },
}

local CODES = {}
for code, kind in ipairs(KINDS) do
  CODES[kind.type] = code
end

local function decode(frame)
  local crc, code, position = (">I4B"):unpack(frame) -- raises an error if the frame is too short
  local kind = KINDS[code]
  if crc ~= crc32c(frame:sub(5)) then return nil, "wrong checksum" end
  if not kind then return nil, "unknown code " .. code end
  local message, values = { type = kind.type }, { kind.format:unpack(frame, position) }
  for i, name in ipairs(kind) do
    message[name] = values[i]
  end
  return message
end

local function encode(message)
  local code = assert(CODES[message.type], "unknown type")
  local kind, values = KINDS[code], {}
  for i, name in ipairs(kind) do
    values[i] = message[name]
  end
  local body = string.char(code) .. kind.format:pack(table.unpack(values))
  return (">I4"):pack(crc32c(body)) .. body
end

return { frame = { length = 2 }, decode = decode, encode = encode }
