-- The steps that bring the data of earlier versions to their present form. The code that opens or restores some data
-- calls `run` once, and otherwise knows only the present form. A step changes only what it is given, so an offline
-- tool, which gives it a view of the directory, writes nothing.
--
-- A step may require the layer that runs it, and does so only when it runs.

local M = {}

---@class lunode.migrations.step
---@field name string  what the earlier data are like
---@field before string  the first version that does not write them
---@field at "service"|"releases"|"next release"|"unknown directory"|"copy"  what is being opened
---@field samples string[]  in spec/formats/
---@field run fun(...: any): any  returns a true value if the data were of that form

---In the order of the versions, which is the order in which they run.
---@type lunode.migrations.step[]
M.STEPS = {
  {
    name = "a service whose log has calls, and no write set yet", before = "0.2.0", at = "service",
    samples = { "service/entries-1/standalone.tar.gz" },
    ---@param machine lunode.service.machine
    run = function(machine)
      return not machine.has_write_sets and machine.store:get "c"
        and require("lunode.migrations.service.machine").of(machine)
    end,
  },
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
    name = "a file `releases` that tells the previous release only by the order", before = "0.8.0", at = "releases",
    samples = { "releases-1" },
    ---@param store lunode.node.release_store
    ---@param fields any[]  of the file
    run = function(store, fields)
      if fields[6] == nil then
        store.previous = (store.kept[store.current and 2 or 1] or {}).name
        return true
      end
    end,
  },
  {
    -- The generation 0 stands for an unknown one, which was not above that of the next deploy.
    name = "a file `releases.next` with only the bytes of the release", before = "0.8.0", at = "next release",
    samples = { "release-2" },
    ---@param file { bytes: string, store: lunode.node.release_store? }
    run = function(file)
      local stores = require "lunode.node.release.store"
      local release = not file.store and require("lunode.node.release").decode(file.bytes)
      if release then
        file.store = stores.with(stores.new(), release, 0)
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
      local marks, dir, rows = require "lunode.node.marks", directory.dir, directory.rows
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

---@param at string  as in a step
---@param ... any  for its function
function M.run(at, ...)
  for _, step in ipairs(M.STEPS) do
    if step.at == at then
      step.run(...)
    end
  end
end

return M
