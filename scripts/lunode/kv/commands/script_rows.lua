-- The scripts that the state knows, by their SHA1. They are rows, so that all members and each replay know the same,
-- and the log needs no more than the SHA1 of what is run again:
--
--   0xFF "script/" sha1         → kind:u8 number:u64be text     kind: "L", it came by SCRIPT LOAD; "E", by EVAL
--   0xFF "script-age/" number   → sha1                          of those that came by EVAL, in their order
--   0xFF "scripts"              → next:u64be evals:u64be bytes:u64be    the next number; how many came by EVAL; what
--                                                                       the texts take
--
-- Of those by EVAL the last thousand are kept: who puts values into the text makes a new one each time. The others stay
-- until SCRIPT FLUSH.
local errors = require "lunode.kv.errors"
local resp = require "lunode.resp"

local M = {}

local ROW, ROW_END, AGE_ROW, COUNTS = "\xFFscript/", "\xFFscript0", "\xFFscript-age/", "\xFFscripts"
local AGE_END = "\xFFscript-age0"
local VALUE, COUNTS_VALUE, NUMBER = ">c1I8", ">I8I8I8", ">I8"
local LOADED = ("L"):byte()
local TEXT = 10 -- where it begins in a value

local MOST_EVALS = 1000
local MOST_BYTES = 64 << 20 -- of texts

local TOO_MANY = resp.error(("ERR the scripts that are loaded take %d MiB already; SCRIPT FLUSH drops them")
  :format(MOST_BYTES >> 20))

---@param db lunode.kv.db
---@param sha string
---@return string? text
function M.find(db, sha)
  local value = db:stored(ROW .. sha)
  return value and value:sub(TEXT)
end

local function drop_oldest(db)
  local row, sha = db.store:scan(AGE_ROW, AGE_END)()
  local length = #db:stored(ROW .. sha) - TEXT + 1
  db:put_own(row, nil)
  db:put_own(ROW .. sha, nil)
  return length
end

---Adds a script, for a command that writes. What came by EVAL stays for good once it is loaded, too.
---@param db lunode.kv.db
---@param sha string
---@param text string
---@param loaded boolean
function M.add(db, sha, text, loaded)
  local old = db:stored(ROW .. sha)
  if old and (not loaded or old:byte() == LOADED) then
    return
  end
  local number, evals, bytes = 0, 0, 0
  local counts = db:stored(COUNTS)
  if counts then
    number, evals, bytes = COUNTS_VALUE:unpack(counts)
  end
  if old then
    local _, own = VALUE:unpack(old)
    db:put_own(AGE_ROW .. NUMBER:pack(own), nil)
    evals = evals - 1
  else
    bytes = bytes + #text
  end
  while evals > 0 and (bytes > MOST_BYTES or not loaded and evals >= MOST_EVALS) do
    bytes, evals = bytes - drop_oldest(db), evals - 1
  end
  if bytes > MOST_BYTES then
    if loaded then
      error(TOO_MANY, 0)
    end
    return -- it can be run, and has to be sent again
  end
  if not loaded then
    db:put_own(AGE_ROW .. NUMBER:pack(number), sha)
    evals = evals + 1
  end
  db:put_own(ROW .. sha, VALUE:pack(loaded and "L" or "E", number) .. text)
  db:put_own(COUNTS, COUNTS_VALUE:pack(number + 1, evals, bytes))
end

---Calls `fn` with each that came by SCRIPT LOAD.
---@param db lunode.kv.db
---@param fn fun(sha: string, text: string)
function M.each_loaded(db, fn)
  for row, value in db.store:scan(ROW, ROW_END) do
    if value:byte() == LOADED then
      fn(row:sub(#ROW + 1), value:sub(TEXT))
    end
  end
end

---The scripts that EVAL has added, oldest first, from a number on.
---@param db lunode.kv.db
---@param number integer
---@return string[] texts
---@return integer next  the number after the last of them
function M.evals_since(db, number)
  local texts = {}
  for row, sha in db.store:scan(AGE_ROW .. NUMBER:pack(number), AGE_END) do
    texts[#texts + 1], number = M.find(db, sha), NUMBER:unpack(row, #AGE_ROW + 1) + 1
  end
  return texts, number
end

---Forgets a loaded script.
---@param db lunode.kv.db
---@param sha string
function M.unload(db, sha)
  local old = db:stored(ROW .. sha)
  if old and old:byte() == LOADED then
    local number, evals, bytes = COUNTS_VALUE:unpack(db:stored(COUNTS))
    db:put_own(ROW .. sha, nil)
    db:put_own(COUNTS, COUNTS_VALUE:pack(number, evals, bytes - (#old - TEXT + 1)))
  end
end

---Forgets all.
---@param db lunode.kv.db
function M.flush(db)
  if db:stored(COUNTS) then
    db.store:delete_range(ROW, ROW_END)
    db.store:delete_range(AGE_ROW, AGE_END)
    db:put_own(COUNTS, nil)
  end
end

M.NO_SCRIPT = resp.error("NOSCRIPT No matching script. Please use EVAL.")

---Where a script's text begins, and what its first line says: "#!lua flags=no-writes,allow-oom".
---@param text string
---@return string code  that line is empty in it, so that others keep their numbers
---@return table<string, boolean>? flags  nil: there is no such line
function M.header(text)
  if text:sub(1, 2) ~= "#!" then
    return text, nil
  end
  local line, code = text:match("^([^\n]*)(\n.*)$")
  if not line then
    error(resp.error("ERR Invalid script shebang"), 0)
  end
  local engine, options = line:match("^(%S+)(.*)")
  if engine ~= "#!lua" then
    error(errors.quoting("ERR Unexpected engine in script shebang: %s", engine), 0)
  end
  local flags = {}
  for option in options:gmatch("%S+") do
    local list = option:match("^flags=(.*)$")
    if not list then
      error(errors.quoting("ERR Unknown lua shebang option: %s", option), 0)
    end
    for flag in list:gmatch("[^,]+") do
      if not M.FLAGS[flag] then
        error(errors.quoting("ERR Unexpected flag in script shebang: %s", flag), 0)
      end
      flags[flag] = true
    end
  end
  return code, flags
end

M.FLAGS = {
  ["no-writes"] = true, ["allow-oom"] = true, ["allow-stale"] = true, ["no-cluster"] = true,
  ["allow-cross-slot-keys"] = true,
}

return M
