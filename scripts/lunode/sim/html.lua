-- Renders a world's trace as a self-contained HTML page: one lane per node, time running downward, messages as arrows,
-- faults as bands, and details on a click. The drawing code is in `html/` and runs in the browser.
--
--   require("lunode.sim.html").write(world, "trace.html", { title = "a stale read", note = failure })
--
-- Whatever nodes sent and printed reaches the page as data, never as markup: see `quote`.

local decoded = require "lunode.sim.report.decoded"
local controls = require "lunode.sim.html.controls"
local drawing = require "lunode.sim.html.drawing"
local escapes = require "lunode.util.escapes"
local model = require "lunode.sim.html.model"
local plots = require "lunode.sim.html.plots"
local sorted = require "lunode.sorted"
local style = require "lunode.sim.html.style"
local suggest = require "lunode.errors.suggest"
local trail = require "lunode.sim.report.trail"

local M = {}

local CONTENT = 4096 -- bytes of one message
local ALL_CONTENT = 8 * 1024 * 1024 -- of all of them; then:
local LITTLE_CONTENT = 64
local OPERATIONS = { invoke = true, ok = true, failed = true, unknown = true } -- the kinds of a history's records

-- As JSON that is as safe within an element `script`: bytes are the characters U+0000 … U+00FF, and the page decodes
-- UTF-8 itself where it is valid. Nothing that could end the element, or begin one, gets through.
local function quote(text)
  return '"' .. text:gsub('[%c"\\<>&\x7f-\xff]', escapes.new "\\u%04x") .. '"'
end

local function escape(text)
  return (text:gsub("[%c&<>\"']", function(c)
    return (c == "\n" or c == "\t") and c or ("&#%d;"):format(c:byte() < 32 and 0xfffd or c:byte())
  end))
end

local function number(value)
  if math.type(value) == "integer" then
    return ("%d"):format(value)
  elseif value ~= value or value == math.huge or value == -math.huge then
    return "null"
  end
  return ("%.9f"):format(value):gsub("0+$", ""):gsub("%.$", "")
end

local encode = {
  string = quote,
  number = number,
  boolean = tostring,
  table = function(list) -- of encoded values, or one in `json`
    return list.json or "[" .. table.concat(list, ",") .. "]"
  end,
}

-- Members of an object, in their order; nil ones are left out.
local function object(members)
  local parts = {}
  for i = 1, members.n, 2 do
    local value = members[i + 1]
    if value ~= nil then
      parts[#parts + 1] = ('"%s":%s'):format(members[i], (encode[type(value)](value)))
    end
  end
  return "{" .. table.concat(parts, ",") .. "}"
end

-- Numbers for names: nodes in the order in which they were made, then whoever else is named. A client's concurrent
-- calls and its later lives are the processes "client1/2" and "client1.2" of a history, and share its lane.
local function numbering(world)
  local names, number_of = {}, {}
  local function index(name)
    if name == nil then
      return nil
    end
    local owner = not world.by_name[name] and name:gsub("/%d+$", ""):gsub("%.%d+$", "")
    name = world.by_name[owner] and owner or name
    if not number_of[name] then
      names[#names + 1] = quote(name)
      number_of[name] = #names - 1
    end
    return number_of[name]
  end
  for _, node in ipairs(world.nodes) do
    index(node.name)
  end
  return index, names
end

-- A lane has room for few words, so a call's deadline must not precede its method.
local function label(data)
  local text = decoded.text(data)
  local rest = text and decoded.without_upkeep(text)
  return rest ~= "" and rest or text
end

local function encode_record(record, index, room, is_on_trail)
  local hit
  if record.nodes then
    hit = {}
    for i, name in ipairs(record.nodes) do
      hit[i] = index(name)
    end
  end
  local data = record.data
  return object(table.pack(
    "t", record.t,
    "k", record.kind,
    "n", index(record.node),
    "x", record.loss and record.text .. ": " .. record.loss or record.text or record.message
      or data and label(data) or nil,
    "i", record.id,
    "f", index(record.from),
    "o", index(record.to),
    "c", record.conn,
    "b", record.bytes or data and #data or nil,
    "d", data and data:sub(1, room) or nil,
    "F", record.fault and tostring(record.fault) or nil,
    "p", record.phase,
    "N", hit,
    "P", OPERATIONS[record.kind] and record.node or nil,
    "v", is_on_trail or nil
  ))
end

local function encode_interval(stats)
  local kinds = {}
  for i, kind in ipairs(sorted.keys(stats.by_kind)) do
    kinds[i] = object(table.pack("kind", kind, "count", stats.by_kind[kind]))
  end
  return object(table.pack(
    "operations", stats.operations, "failed", stats.failed, "by_kind", kinds,
    "latency", { json = object(table.pack("p50", stats.latency.p50, "p99", stats.latency.p99)) },
    "visibility", { json = object(table.pack("p50", stats.visibility.p50, "p99", stats.visibility.p99)) }
  ))
end

-- The plots have their own list of faults, because the records may cover only the end of the run.
local function encode_plots(world)
  local series, intervals, faults = world.traffic.meter:series(), {}, {}
  for i, stats in ipairs(series.intervals) do
    intervals[i] = encode_interval(stats)
  end
  for i, effect in ipairs(world.effects.all) do
    faults[i] = object(table.pack("from", effect.began_at, "to", effect.ended_at, "text", effect.fault.text))
  end
  return { json = object(table.pack(
    "began", series.began, "length", series.length, "summary", series.summary, "intervals", intervals, "faults", faults
  )) }
end

local function encode_trace(world, options)
  local index, names = numbering(world)
  local all, records, content, violation = world.log:all_records(), {}, 0, nil
  local on_trail, subject
  if world.verdicts:violation() then
    on_trail, subject = trail.filter(world, all)
  end
  for i, record in ipairs(all) do
    local room = content < ALL_CONTENT and CONTENT or LITTLE_CONTENT
    content = content + math.min(room, record.data and #record.data or 0)
    records[i] = encode_record(record, index, room, subject and on_trail(record))
    violation = world.verdicts:violation() and record == world.verdicts:violation().record and i - 1 or violation
  end
  return object(table.pack(
    "seed", ("%d"):format(world.seed),
    "hash", world:trace_hash(),
    "now", world.now,
    "count", world.log:total(),
    "note", options.note,
    "violation", violation,
    "trail", subject,
    "plots", world.traffic.meter and encode_plots(world),
    "nodes", names,
    "records", records
  ))
end

local PAGE = [[
<!DOCTYPE html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy"
 content="default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>%s</title>
<style>
%s</style>
</head>
<body>
%s<noscript>This page draws its trace with a script, and the browser does not run it.</noscript>
<script type="application/json" id="trace">
%s
</script>
<script>
%s</script>
</body>
</html>
]]

---Returns the page.
---@param world lunode.sim.world
---@param options? {title?: string, note?: string}  `note` is shown with the trace, for example to describe the failure
---@return string html
function M.page(world, options)
  options = options or {}
  suggest.check("html.page", options, { "note", "title" }, 2)
  local title = options.title or ("seed %d"):format(world.seed)
  return (PAGE:format(
    escape(title),
    style.css,
    style.body:format(escape(title)),
    encode_trace(world, options),
    model .. drawing .. plots .. controls
  ))
end

---Writes the page into a file.
---@param world lunode.sim.world
---@param path string
---@param options? {title?: string, note?: string}
---@return true? ok, string? err
function M.write(world, path, options)
  suggest.check("html.write", options or {}, { "note", "title" }, 2)
  local page = M.page(world, options)
  local file, err = io.open(path, "wb")
  if not file then
    return nil, "cannot write the trace: " .. err
  end
  local written, why = file:write(page)
  local closed, why_not_closed = file:close()
  if not (written and closed) then
    return nil, ("cannot write the trace to %s: %s"):format(path, why or why_not_closed)
  end
  return true
end

return M
