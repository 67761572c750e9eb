-- A chat with presence, for browsers. Each member serves the page and pushes a watch over a WebSocket.
--   lunode run examples/webchat.lua --data chat          then open http://127.0.0.1:8080/
-- --port sets the port. With ?members=HOST:PORT,HOST:PORT,… the page continues on another member if one fails.
-- Rows: chat/said/NUMBER → { name, text }, chat/here/SESSION → name, lease/SESSION → id of the scheduled `leave`
---@diagnostic disable: redundant-return-value
local http = require "lunode.http"
local json = require "lunode.json"
local service = require "lunode.service"
local task = require "lunode.task"

local KEPT, LEASE = 100, 15 -- messages; seconds until the visitors of a lost member are gone
local PAGE

local function is_text(value, bytes)
  return type(value) == "string" and #value > 0 and #value <= bytes and utf8.len(value)
end

local function visit(node, socket, name)
  local session = node:call("enter", { name })
  local _ <close> = task.spawn(function()
    while session and node:call("renew", { session }) do task.sleep(LEASE / 3) end
    socket:close(1011) -- the page connects again
  end)
  local _ <close> = task.spawn(function()
    local watch = node:watch "chat/"
    if watch then for batch in watch.next, watch do socket:send(batch) end end
    socket:close(1011)
  end)
  for text in socket:messages() do
    local message = json.decode(text)
    if type(message) ~= "table" or not is_text(message.id, 64) then break end
    -- The page sends a message until it is acknowledged. The key deduplicates the retries.
    local _, err = node:call("say", { name, message.text }, { key = message.id })
    if err and err.code ~= "EINVAL" then break end
    socket:send { ack = message.id, refused = err and err.message }
  end
  if session then node:call("leave", { session }) end
end

local chat = service.define {
  name = "chat", watch = { "chat/" }, settings = { port = 8080 },
  write = {
    say = function(ctx, name, text)
      if not is_text(name, 40) or not is_text(text, 2000) then return nil, "a message has 1 to 2000 bytes", "EINVAL" end
      local count = (ctx.store:get "count" or 0) + 1
      ctx.store:put("count", count)
      ctx.store:put(("chat/said/%012d"):format(count), { name = name, text = text })
      if count > KEPT then ctx.store:delete(("chat/said/%012d"):format(count - KEPT)) end
    end,
    enter = function(ctx, name)
      if not is_text(name, 40) then return nil, "a name has 1 to 40 bytes", "EINVAL" end
      local session = ctx:id()
      ctx.store:put("chat/here/" .. session, name)
      ctx.store:put("lease/" .. session, ctx:after(LEASE, "leave", { session }))
      return session
    end,
    renew = function(ctx, session)
      if not ctx:cancel(ctx.store:get("lease/" .. session) or "") then return false end
      ctx.store:put("lease/" .. session, ctx:after(LEASE, "leave", { session }))
      return true
    end,
    leave = function(ctx, session)
      ctx.store:delete("chat/here/" .. session)
      ctx.store:delete("lease/" .. session)
    end,
  },
  serve = function(node)
    assert(http.listen(node.host .. ":" .. service.settings.port, {
      ["GET /"] = function() return PAGE, 200, { ["Content-Type"] = "text/html; charset=utf-8" } end,
      ["GET /socket"] = function(request)
        if not is_text(request.query.name, 40) then return "a name has 1 to 40 bytes\n", 400 end
        return request:websocket(function(socket) visit(node, socket, request.query.name) end, { max_message = 16384 })
      end,
    }, { cors = { origins = "*" } })) -- the page of one member connects to the others
  end,
}

PAGE = [[<!doctype html>
<title>Chat</title>
<p>Here: <span id="here"></span> <i id="state"></i></p>
<ul id="said"></ul>
<form id="form"><input id="text" maxlength="500" aria-label="Message" required autofocus> <button>Send</button></form>
<script>
const query = new URLSearchParams(location.search), $ = (id) => document.getElementById(id);
const visitor = (query.get("name") || prompt("Your name") || "guest").slice(0, 13);
const members = (query.get("members") || location.host).split(",");
const rows = new Map(), unacknowledged = new Map();
let socket, attempt = 0;

const under = (prefix) => [...rows.keys()].filter((key) => key.startsWith(prefix)).sort().map((key) => rows.get(key));

function receive(message) {
  if (message.ack) {
    $("state").textContent = message.refused ?? "";
    return unacknowledged.delete(message.ack);
  }
  if (message.snapshot) rows.clear();
  for (const { key, value } of message.changes) value === undefined ? rows.delete(key) : rows.set(key, value);
  $("here").textContent = [...new Set(under("chat/here/"))].sort().join(", ");
  $("said").replaceChildren(...under("chat/said/").map(({ name, text }) =>
    Object.assign(document.createElement("li"), { textContent: `${name}: ${text}` })));
}

function connect() {
  socket = new WebSocket(`ws://${members[attempt++ % members.length]}/socket?name=${encodeURIComponent(visitor)}`);
  socket.onopen = () => {
    $("state").textContent = "";
    unacknowledged.forEach((message) => socket.send(message));
  };
  socket.onmessage = (event) => receive(JSON.parse(event.data));
  socket.onclose = () => {
    $("state").textContent = "(reconnecting)";
    setTimeout(connect, 250);
  };
}

$("form").onsubmit = (event) => {
  event.preventDefault();
  const id = crypto.getRandomValues(new Uint32Array(4)).join("-");
  unacknowledged.set(id, JSON.stringify({ id, text: $("text").value.toWellFormed() }));
  if (socket.readyState === WebSocket.OPEN) socket.send(unacknowledged.get(id));
  $("text").value = "";
};
connect();
</script>]]

return chat
