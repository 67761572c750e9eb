-- The service of bench/run tables: contacts with a unique and a composite index. The load generator's operations have
-- three letters, and its keys are numbers of nine digits.

-- Reversing scatters the keys of the unique index, as real addresses are.
local function email_of(key)
  return key:reverse() .. "@example.com"
end

return require("lunode.service").define {
  name = "contacts",
  tables = {
    contacts = {
      fields = { email = "string", team = "string", age = "integer" },
      unique = { "email" },
      index = { by_age = { "team", "age" } },
    },
  },
  write = {
    ins = function(ctx, key)
      ctx.tables.contacts:insert { id = key, email = email_of(key), team = key:sub(-3), age = tonumber(key) % 97 }
      return 1
    end,
  },
  read = {
    fnd = function(ctx, key)
      return ctx.tables.contacts:find("email", email_of(key)).age
    end,
  },
}
