-- Makes a running node execute its commands as in an earlier keys format.

local formats = require "lunode.kv.formats"

local M = {}

-- Puts exactly the formats up to `format` in force, until `release`.
function M.hold(db, format)
  formats.set(db, format)
  db.format_in_force, db.has_newest_format = format, false
  db.use_format = function() end -- each new entry calls it
end

-- Lets the next entry switch to the current format.
function M.release(db)
  db.use_format = nil
end

return M
