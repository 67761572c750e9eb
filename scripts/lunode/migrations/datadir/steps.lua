-- The migrations of data directories and their copies, in the order of their versions.

---@type lunode.migrations.step[]
return {
  {
    name = "the backup of a stopped service in the format of a bare driver's", before = "0.7.0", at = "copy",
    samples = { "service-as-driver.tar.gz" },
    ---@param copy lunode.datadir.copy
    run = function(copy)
      if copy.source.kind_name == "machine" and not copy.source.member and copy.releases.kind == "service" then
        local rows, place = require("lunode.raft.admin.machine_backup").split(copy.snapshot)
        copy.snapshot = rows
        copy.tail = require("lunode.datadir.kinds.service").tail(require("lunode.datadir.member_log").of(place))
        return true
      end
    end,
  },
  {
    -- It has rows, but no trace of a node. The script may have called its directory "store", as a custom node does.
    name = "a plain script's store without the file KIND", before = "0.11.0", at = "unknown directory",
    samples = { "script/unrecorded/store.tar.gz" },
    ---@param directory lunode.datadir.directory
    run = function(directory)
      local marks, dir, rows = require "lunode.runtime.marks", directory.dir, directory.rows
      local is_custom = directory.kind_name == "custom"
        and (rows:get "identity" or require("lunode.datadir.parts").is_replicated(dir))
      local is_kv = require("lunode.command.files").exists(dir .. require("lunode.replica").LOGGED)
        or rows:get(marks.FORMAT_ROW) == marks.UNFINISHED
      if not (is_custom or is_kv) and marks.has_data(rows) then
        directory.kind_name = "script"
        return true
      end
    end,
  },
  {
    name = "the backup of a plain script with its time in a row", before = "0.11.0", at = "copy",
    samples = { "script/unrecorded/backup.tar.gz" },
    ---@param copy lunode.datadir.copy
    run = function(copy)
      if copy.is_restore and copy.keeps_saved_row and not copy.source.is_recorded then
        copy.keeps_saved_row = false
        return true
      end
    end,
  },
  {
    -- Otherwise a deploy before the first start would get its entries.
    name = "the backup of a custom machine that does not name the release of its entries", before = "0.11.0",
    at = "copy", samples = { "custom/machine/format-3/backup.tar.gz", "releases-1" },
    ---@param copy lunode.datadir.copy
    run = function(copy)
      local snapshot = copy.snapshot
      if copy.is_restore and copy.source.kind_name == "custom" and copy.releases.current then
        copy.snapshot = require("lunode.raft.admin.machine_backup").with_release(snapshot, copy.releases)
      end
      return copy.snapshot ~= snapshot
    end,
  },
}
