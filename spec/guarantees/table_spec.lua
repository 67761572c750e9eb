-- The table in docs/internals/guarantees.md shows exactly the scenarios of this directory, and their exceptions.
-- `lunode test --rewrite spec/guarantees/table_spec.lua` updates it.

local diff = require "lunode.test.diff"
local files = require "spec.guarantees.files"
local rows = require "spec.guarantees.rows"
local tmp = require "lunode.test.tmp"

local PAGE = "docs/internals/guarantees.md"
local PARTS = "^(.*<!%-%- table: [^\n]*\n\n)(.-)(\n<!%-%- end of the table %-%->.*)$"

local function ignore() end

local function rows_of(path)
  rows.defined = {}
  assert(loadfile(path, "t", setmetatable({ it = ignore, sim_it = ignore }, { __index = _G })))()
  return rows.defined
end

local function line(cells)
  return "| " .. table.concat(cells, " | ") .. " |\n"
end

-- Returns the kinds to which a row does not apply, grouped by their reason. It numbers the reasons that are new.
local function exceptions_of(row, notes, numbers)
  local reasons, kinds = {}, {}
  for i, cell in ipairs(row.cells) do
    assert(cell and cell ~= "", ("%s: the cell of %s is empty"):format(row.name, rows.kinds[i].name))
    if type(cell) == "string" then
      if not numbers[cell] then
        numbers[cell] = #notes + 1
        table.insert(notes, ("%d. %s\n"):format(numbers[cell], cell))
      end
      if not kinds[cell] then
        kinds[cell] = {}
        table.insert(reasons, cell)
      end
      table.insert(kinds[cell], rows.kinds[i].name)
    end
  end
  local groups = {}
  for i, reason in ipairs(reasons) do
    groups[i] = ("%s (%d)"):format(table.concat(kinds[reason], ", "), numbers[reason])
  end
  return groups[1] and table.concat(groups, "; ") or "none"
end

local function render()
  local lines, notes, numbers = { line { "guarantee", "exceptions" }, "|---|---|\n" }, {}, {}
  for _, path in ipairs(files.list("spec/guarantees", "_spec%.lua$")) do
    for _, row in ipairs(path:find "/table_spec" and {} or rows_of(path)) do
      table.insert(lines, line { row.name, exceptions_of(row, notes, numbers) })
    end
  end
  return table.concat(lines) .. "\n" .. table.concat(notes)
end

describe("the table of guarantees", function()
  it("is full, and is the one in " .. PAGE, function()
    local before, shown, after = tmp.read(PAGE):match(PARTS)
    local tested = render()
    if (os.getenv "LUNODE_REWRITE" or "") ~= "" then
      tmp.write(PAGE, before .. tested .. after)
    elseif shown ~= tested then
      error("`lunode test --rewrite` updates the page:\n" .. diff.lines(shown, tested, "shown", "tested"))
    end
  end)

  it("has a failing test for an empty cell, and none for a cell with a reason", function()
    local tests = {}
    rows.real(function(title, test)
      tests[#tests + 1] = { title = title, run = test }
    end, "row", { clustered = "A reason.", kv = "A reason.", service = "A reason." })
    assert.same({ 1, "row: own store" }, { #tests, tests[1].title })
    assert.error_matches(tests[1].run, "the cell is empty")
  end)
end)
