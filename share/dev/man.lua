-- Writes a man page for each verb, of what `lunode help VERB` tells: lunode run share/dev/man.lua FOLDER VERSION

local cli = require "lunode.cli"

local folder, version = ...

local function escape(text)
  return (text:gsub("\\", "\\e"):gsub("%-", "\\-"):gsub("^([.'])", "\\&%1"))
end

-- A line of help is a heading, a name with its explanation, part of an example, or prose.
local function format(help)
  local out, example = {}, false
  local function put(line)
    out[#out + 1] = line
  end
  local function literal(on)
    if on ~= example then
      put(on and ".nf" or ".fi")
      example = on
    end
  end
  for line in (help .. "\n"):gmatch "([^\n]*)\n" do
    local usage, heading = line:match "^usage: (.*)", line:match "^(%l[%l ]*):$" or line:match "^(%l+) %b():$"
    local name, text = line:match "^  (%S.-)  +(%S.*)$"
    if usage or heading then
      literal(false)
      put(".SH " .. (heading or "synopsis"):upper())
      if usage then
        literal(true)
        put(escape(usage))
      end
    elseif name and not line:find "^  lunode " then
      literal(false)
      put ".TP"
      put("\\fB" .. escape(name) .. "\\fR")
      put(escape(text))
    elseif line == "" then
      literal(false)
      put ".PP"
    else
      literal(line:find "^  " ~= nil and (example or line:find "^  %S" ~= nil))
      put(escape(line:gsub("^ +", "")))
    end
  end
  literal(false)
  local page = table.concat(out, "\n")
  page = page:gsub("%.PP\n%.SH", ".SH"):gsub("(%.fi\n)%.PP\n(%l?%u)", "%1.SH DESCRIPTION\n%2", 1)
  return page
end

assert(os.execute("mkdir -p '" .. folder .. "'"))
for _, verb in ipairs(cli.VERBS) do
  local file = assert(io.open(("%s/lunode-%s.1"):format(folder, verb), "w"))
  assert(file:write((".TH LUNODE\\-%s 1 \"\" \"lunode %s\" \"User Commands\"\n.SH NAME\nlunode\\-%s \\- %s\n%s\n"
    .. ".SH SEE ALSO\n.BR lunode (1)\n"):format(verb:upper(), version, verb, escape(cli.SUMMARY[verb]),
    format(cli.help(verb)))))
  file:close()
end
