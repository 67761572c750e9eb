-- The migrations of a service's store, in the order of their versions.

---@type lunode.migrations.step[]
return {
  {
    name = "a service whose log has calls, and no write set yet", before = "0.2.0", at = "service",
    samples = { "service/entries-1/standalone.tar.gz" },
    ---@param machine lunode.service.machine
    run = function(machine)
      return not machine.has_write_sets and machine.store:get "c"
        and require("lunode.migrations.service.machine").of(machine)
    end,
  },
}
