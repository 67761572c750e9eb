-- Prints docs/commands.md from the commands' help: `lunode run docs/commands.lua`, as ./dev docs does.
local cli = require "lunode.cli"
local process = require "lunode.test.process"
local wrap = dofile "docs/wrap.lua"

-- The options of these nodes follow a script's name, so only a script can print them.
local NODES = {
  { title = "Options of a service", script = "examples/jobs.lua" },
  { title = "Options of a custom node", script = "examples/replicated_counter.lua" },
}

-- Rows that nearly every command has. The page's introduction states them once.
local COMMON_ROWS = { ["| `--help` | show this help |"] = true, ["| `2` | usage error |"] = true }

local SEE_SHARED = "It also has the [options of all nodes](#options-of-all-nodes)."

---Keeps Markdown from taking plain text for markup, and shows options as code.
---@param text string
---@return string
local function escape(text)
  return (text:gsub("([^`]*)(`?[^`]*`?)", function(plain, code)
    return plain:gsub("[*\\]", "\\%0"):gsub("<", "&lt;"):gsub("%-%-%l[%w-]*", "`%0`") .. code
  end))
end

---@param paragraph string  a heading, and indented names with their explanations
---@return string[]?  the table's head, and then its rows; nil if the paragraph has another form
local function rows_of(paragraph)
  local heading, body = paragraph:match "^([^\n]*):(\n.*)$"
  if not heading or heading == "examples" then
    return nil
  end
  local rows = { ("| %s | meaning |\n|---|---|"):format(escape(heading)) }
  for line in body:gsub("\n     +", "  "):gmatch "[^\n]+" do
    local name, text = line:match "^  (%S.-)  +(%S.*)$"
    if not name then
      return nil
    end
    name = name:gsub("|", "\\|")
    text = escape(text):gsub("|", "\\|"):gsub("  +", " ")
    local row = ("| `%s` | %s |"):format(name, text)
    if not COMMON_ROWS[row] then
      table.insert(rows, row)
    end
  end
  return rows
end

---@param help string
---@return string  its paragraph of options
local function options_in(help)
  return help:match "\n(options.-)\n\n"
end

---@param paragraphs string[]  the options of each kind of node
---@return string[] rows  the table's head, and the rows that all kinds have
---@return table<string, boolean> is_shared  by row
local function shared_rows(paragraphs)
  local counts, rows, is_shared = {}, { "| option | meaning |\n|---|---|" }, {}
  for _, paragraph in ipairs(paragraphs) do
    for i, row in ipairs(assert(rows_of(paragraph))) do
      counts[row] = (counts[row] or 0) + 1
      if i > 1 and counts[row] == #paragraphs then
        table.insert(rows, row)
        is_shared[row] = true
      end
    end
  end
  return rows, is_shared
end

---@param rows string[]
---@param is_shared table<string, boolean>  the rows to replace by a link
local function print_table(rows, is_shared)
  local own = {}
  for _, row in ipairs(rows) do
    if not is_shared[row] then
      table.insert(own, row)
    end
  end
  if #own > 1 then
    print("\n" .. table.concat(own, "\n"))
  end
  if #own < #rows then
    print("\n" .. SEE_SHARED)
  end
end

---@param title string
---@param help string
---@param is_shared table<string, boolean>  the rows to replace by a link
local function print_section(title, help, is_shared)
  print("\n## " .. title)
  for paragraph in (help .. "\n\n"):gmatch "([^\n].-)\n\n" do
    local is_prose = not (paragraph:find "^usage:" or ("\n" .. paragraph):find "\n ")
    local rows = rows_of(paragraph)
    if is_prose then
      print("\n" .. wrap(escape((paragraph:gsub("\n", " ")))))
    elseif rows then
      print_table(rows, is_shared)
    else
      print(("\n```\n%s\n```"):format(paragraph))
    end
  end
end

print [[
# Commands and options

<!-- Generated from the commands' help by docs/commands.lua. -->

`lunode help SUBCOMMAND` prints the same text. `lunode run FILE --help` prints the options of a
[service](#options-of-a-service) or a [custom node](#options-of-a-custom-node), with the script's own settings. Every
subcommand takes `--help`, and exits with 2 after a usage error.

| subcommand | purpose |
|---|---|]]
for _, verb in ipairs(cli.VERBS) do
  print(("| [%s](#lunode-%s) | %s |"):format(verb, verb, cli.SUMMARY[verb]))
end
local node_options = {}
for i, node in ipairs(NODES) do
  local code, help, err = process.run { process.executable(), "run", node.script, "--help" }
  assert(code == 0, err)
  node_options[i] = options_in(help)
end
local shared, is_shared = shared_rows { options_in(cli.help "kv"), table.unpack(node_options) }
for _, verb in ipairs(cli.VERBS) do
  print_section("lunode " .. verb, cli.help(verb), verb == "kv" and is_shared or {})
end
print "\n## Options of all nodes"
print_table(shared, {})
for i, node in ipairs(NODES) do
  print_section(node.title, node_options[i], is_shared)
end
