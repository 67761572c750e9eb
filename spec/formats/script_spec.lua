-- The stores of plain scripts and their backups: `unrecorded` is from 0.10.0, and `kind-1` has the file KIND.

local data = require "spec.support.data"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local rows = require "spec.formats.script.rows"
local store = require "lunode.store"
local tmp = require "lunode.test.tmp"

local function rows_in(dir)
  local db <close> = assert(store.open(dir, { create = false }))
  local found = {}
  for key, value in db:scan "" do
    found[#found + 1] = { key, value }
  end
  return found
end

local function succeeds(...)
  local code, out, err = lunode.run { ... }
  assert.same({ 0, "" }, { code, err }, out)
  return out
end

for _, format in ipairs { "unrecorded", "kind-1" } do
  for _, name in ipairs { "store", "backup" } do
    describe(("the %s of a plain script, %s,"):format(name, format), function()
      local place, dir
      before_each(function()
        place = tmp.dir()
        dir = place .. "/" .. name
        data.sh("tar -xzf %s -C %s", ("spec/formats/script/%s/%s.tar.gz"):format(format, name), place)
      end)

      it("is checked and dumped as bytes", function()
        assert.matches("belongs to a plain script.*: no damage\n$", succeeds("check", dir))
        assert.matches('\nrow "machine" "no machine"\n', succeeds("dump", dir), 1, true)
      end)

      it("is restored with exactly the script's rows", function()
        local backup = dir
        if name == "store" then
          backup = place .. "/copy"
          succeeds("backup", dir, backup)
          assert.same(rows, rows_in(dir))
        end
        assert.matches((": %d rows"):format(#rows), succeeds("restore", backup, place .. "/restored"))
        assert.same(rows, rows_in(place .. "/restored"))
        assert.matches("^script 1\n", tmp.read(place .. "/restored/KIND"))
      end)

      it("is refused by kv, alone and as the first member of a cluster", function()
        local before, address = rows_in(dir), "127.0.0.1:" .. ports.free()
        local member = { "--id", "n1", "--cluster-listen", address, "--cluster-init", "n1=" .. address }
        for _, more in ipairs { {}, member } do
          local code, _, err = lunode.run { "kv", "--data", dir, "--listen", "127.0.0.1:0", table.unpack(more) }
          assert.equal(1, code, err)
        end
        assert.same(before, rows_in(dir))
        assert.is_false(data.exists(dir .. "/log"))
      end)
    end)
  end
end
