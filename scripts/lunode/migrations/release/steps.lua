-- The migrations of the files of releases, in the order of their versions.

---@type lunode.migrations.step[]
return {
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
      local stores = require "lunode.release.store"
      local release = not file.store and require("lunode.release").decode(file.bytes)
      if release then
        file.store = stores.with(stores.new(), release, 0)
        return true
      end
    end,
  },
}
