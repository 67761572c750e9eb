-- examples/webchat.lua: under faults in the simulator, and in Chromium while its leader is killed.

local browser = require "spec.support.browser"
local http = require "lunode.http"
local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local service = require "lunode.service"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local SCRIPT, MESSAGES = "examples/webchat.lua", 12

-- A visitor that does what the page does. `rows` is what it shows.
local function visitor(name, first, rows)
  local web, json, tasks = require "lunode.http", require "lunode.json", require "lunode.task"
  local sent = 1
  local function talk(socket)
    local function send()
      return sent <= MESSAGES and socket:send { id = name .. sent, text = tostring(sent) }
    end
    send()
    for text in socket:messages() do
      local message = json.decode(text)
      if message.ack then
        sent = sent + 1
        tasks.sleep(0.4)
        send()
      elseif message.snapshot then
        rows[name] = {}
      end
      for _, change in ipairs(message.changes or {}) do
        rows[name][change.key] = change.value
      end
    end
  end
  tasks.spawn(function()
    for attempt = first, math.huge do
      local socket <close> = web.websocket(("ws://n%d:8080/socket?name=%s"):format(attempt % 3 + 1, name),
        { timeout = 2, ping_interval = 3 })
      if socket then
        talk(socket)
      end
      tasks.sleep(0.25)
    end
  end)
end

local function under(rows, prefix)
  local keys, values = {}, {}
  for key in pairs(rows) do
    keys[#keys + 1] = key:find(prefix, 1, true) and key or nil
  end
  table.sort(keys)
  for i, key in ipairs(keys) do
    values[i] = rows[key]
  end
  return values
end

describe("examples/webchat.lua", function()
  sim_it("shows everybody each message once, in one order, and who is here", { seeds = 1, full = 100 }, function(world)
    service.simulate(world, SCRIPT)
    local rows = { ann = {}, bob = {}, eve = {} }
    for i, name in ipairs { "ann", "bob", "eve" } do
      world:node(name, visitor, { name, i, rows })
    end
    world:explore { duration = 5, kinds = { "split", "reset", "kill", "crash" }, nodes = { "n1", "n2", "n3" } }
    assert(world:run_until(function()
      return #under(rows.ann, "said/") >= 3 * MESSAGES and #under(rows.bob, "said/") >= 3 * MESSAGES
    end, 120))
    world:kill "eve"
    assert(world:run_until(function()
      local here = under(rows.ann, "here/")
      table.sort(here)
      return table.concat(here, " ") == "ann bob"
    end, 120))
    assert.same(under(rows.ann, "said/"), under(rows.bob, "said/"))
    local counts = {}
    for _, message in ipairs(under(rows.ann, "said/")) do
      counts[message.name] = (counts[message.name] or 0) + 1
      assert.equal(tostring(counts[message.name]), message.text)
    end
    assert.same({ ann = MESSAGES, bob = MESSAGES, eve = MESSAGES }, counts)
  end)

  it("keeps two pages in Chromium talking when the leader, which serves one of them, is killed", function()
    local dir, init, pages, nodes = tmp.dir(), {}, {}, {}
    for i = 1, 3 do
      init[i], pages[i] = ("n%d=127.0.0.1:%d"):format(i, ports.free()), "127.0.0.1:" .. ports.free()
    end
    for i = 1, 3 do
      nodes[i] = process.start { lunode.bin, "run", SCRIPT, "--data", dir .. "/" .. i, "--listen", "127.0.0.1:0",
        "--id", "n" .. i, "--cluster-listen", init[i]:sub(4), "--cluster-init", table.concat(init, ","),
        env = { LUNODE_PORT = pages[i]:match "%d+$" } }
    end
    local function leader()
      local found, newest = nil, 0
      for i, node in ipairs(nodes) do
        for term in node:stderr():gmatch "role=leader term=(%d+)" do
          found, newest = tonumber(term) > newest and i or found, math.max(newest, tonumber(term))
        end
      end
      return found
    end
    for _, page in ipairs(pages) do
      wait.till(function() return http.get("http://" .. page) end, 60)
    end
    local first, done = assert(leader()), task.event()
    local other, page = pages[first % 3 + 1], assert(http.get("http://" .. pages[first])).body
    -- The chat's page is served again from here, as a script can only drive frames of its own origin.
    local site <close> = assert(http.listen("127.0.0.1:0", {
      ["GET /chat"] = function() return page, 200, { ["Content-Type"] = "text/html" } end,
      ["GET /hold"] = function() done:wait() end, -- keeps the page loading
      ["POST /done"] = function(request) done:resolve(request:json()) end,
      ["POST /kill"] = function()
        nodes[first]:kill "KILL"
        nodes[first]:wait(30)
      end,
      ["GET /"] = function()
        return ([[<img src="/hold"><iframe src="/chat?name=ann&members=%s,%s"></iframe>
          <iframe src="/chat?name=bob&members=%s"></iframe><script>
          const shown = (i, id) => frames[i].document.getElementById(id)?.innerText;
          const until = async (id, text) => {
            while (!shown(0, id)?.includes(text) || !shown(1, id)?.includes(text))
              await new Promise((resolve) => setTimeout(resolve, 20));
          };
          const say = (i, text) => {
            frames[i].document.getElementById("text").value = text;
            frames[i].document.querySelector("button").click();
          };
          (async () => {
            await until("here", "ann, bob");
            say(0, "<b>before</b>");
            await until("said", "before");
            await fetch("/kill", { method: "POST" });
            say(0, "during");
            await until("said", "during");
            say(1, "after");
            await until("said", "after");
            fetch("/done", { method: "POST", body: JSON.stringify([shown(0, "said"), shown(1, "said")]) });
          })();
        </script>]]):format(pages[first], other, other), 200, { ["Content-Type"] = "text/html" }
      end,
    }, { handler_timeout = 600 }))
    browser.dom("http://" .. site:address())
    local said = "ann: <b>before</b>\nann: during\nbob: after"
    assert.same({ said, said }, done:wait())
  end)
end)
