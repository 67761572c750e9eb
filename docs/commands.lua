-- Prints docs/commands.md from the commands' help: `lunode run docs/commands.lua`, as ./dev docs does.
local cli = require "lunode.cli"
local process = require "lunode.test.process"
local wrap = dofile "docs/wrap.lua"

-- The options of these nodes follow a script's name, so only a script can print them.
local NODES = {
  { title = "Options of a service", script = "examples/jobs.lua" },
  { title = "Options of a custom node", script = "examples/replicated_counter.lua" },
}

---Keeps Markdown from taking plain text for markup, and shows options as code.
---@param text string
---@return string
local function escape(text)
  return (text:gsub("([^`]*)(`?[^`]*`?)", function(plain, code)
    return plain:gsub("[*\\]", "\\%0"):gsub("<", "&lt;"):gsub("%-%-%l[%w-]*", "`%0`") .. code
  end))
end

---@param paragraph string  a heading, and indented names with their explanations
---@return string?  nil if the paragraph has another form
local function as_table(paragraph)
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
    rows[#rows + 1] = ("| `%s` | %s |"):format(name, text)
  end
  return table.concat(rows, "\n")
end

---@param title string
---@param help string
local function print_section(title, help)
  print("\n## " .. title)
  for paragraph in (help .. "\n\n"):gmatch "([^\n].-)\n\n" do
    local is_prose = not (paragraph:find "^usage:" or ("\n" .. paragraph):find "\n ")
    if is_prose then
      print("\n" .. wrap(escape((paragraph:gsub("\n", " ")))))
    else
      print("\n" .. (as_table(paragraph) or ("```\n%s\n```"):format(paragraph)))
    end
  end
end

print [[
# Commands and options

<!-- Generated from the commands' help by docs/commands.lua. -->

`lunode help SUBCOMMAND` prints the same text. `lunode run FILE --help` prints the options of a
[service](#options-of-a-service) or a [custom node](#options-of-a-custom-node), with the script's own settings.

| subcommand | purpose |
|---|---|]]
for _, verb in ipairs(cli.VERBS) do
  print(("| [%s](#lunode-%s) | %s |"):format(verb, verb, cli.SUMMARY[verb]))
end
for _, verb in ipairs(cli.VERBS) do
  print_section("lunode " .. verb, cli.help(verb))
end
for _, node in ipairs(NODES) do
  local code, help, err = process.run { process.executable(), "run", node.script, "--help" }
  assert(code == 0, err)
  print_section(node.title, help:match "\n(options.-)\n\n")
end
