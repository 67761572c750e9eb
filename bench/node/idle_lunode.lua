-- The custom node of `bench/run cliffs idle`: it has a store, and no clients.
return require("lunode.node").define {
  name = "idle",
  start = function(self)
    self.store:put("key", "value")
    self:serve { get = function(_, key) return self.store:get(key) end }
  end,
}
