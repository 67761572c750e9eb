-- Loads pages in headless Chromium: to read the DOM after their scripts have run, or to use them with mouse and keys.

local http = require "lunode.http"
local json = require "lunode.json"
local process = require "lunode.test.process"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local M = {}

local FLAGS = {
  "--headless", "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run", "--window-size=1200,800",
  -- Chromium must contact nothing but the page under test.
  "--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync",
  "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
}

local function launch(url, ...)
  if not os.execute "command -v chromium >/dev/null" then
    require("busted").pending "chromium is not installed (./dev test --all installs it)"
  end
  local home = tmp.dir()
  local command = { "chromium", "--user-data-dir=" .. home .. "/profile", url, table.unpack(FLAGS) }
  table.move({ ... }, 1, select("#", ...), #command + 1, command) -- the last of two flags counts
  if select(2, process.run { "id", "-u" }) == "0\n" then
    command[#command + 1] = "--no-sandbox" -- Chromium refuses to start its sandbox as root
  end
  command.env = { HOME = home }
  return process.start(command)
end

---Starts a browser that prints the DOM once the page has loaded. Skips the test if Chromium is not installed.
---@param url string  a file: URL, or an http: URL on 127.0.0.1
---@param ... string  more flags
---@return lunode.test.process
function M.start(url, ...)
  return launch(url, "--dump-dom", ...)
end

---A browser that hangs or crashes fails the test.
---@param url string
---@param ... string  more flags
---@return string dom
function M.dom(url, ...)
  local chromium = M.start(url, ...)
  local code = chromium:wait(110) -- a busy machine needs over a minute for the longest visits
  assert(code == 0, ("chromium exited with code %d: %s"):format(code, chromium:stderr()))
  return chromium:stdout()
end

-- A frame, because Chromium's window cannot be this narrow. The image keeps the page loading until the script ends.
local PHONE = [[<iframe style="width: 390px; height: 800px; border: 0"></iframe><img src="/hold"><script>
  const frame = document.querySelector("iframe");
  const visit = (url) => new Promise((resolve) => {
    frame.onload = () => resolve(frame.contentDocument);
    frame.src = url;
  });
  const until = async (condition) => { while (!condition()) await new Promise((resolve) => setTimeout(resolve, 20)); };
  (async () => { %s })().then((value) => ({ value }), (error) => ({ error: error.stack }))
    .then((result) => fetch("/result", { method: "POST", body: JSON.stringify(result) }));
</script>]]

---Runs JavaScript against a site on a screen 390 px wide, and returns its result.
---@param serve function  the HTTP handler of the site; the path is in `request.params.path`
---@param script string  may await `visit(url)`, which returns the document, and `until(condition)`
---@return any
function M.on_phone(serve, script)
  local done, result = task.event(), nil
  local server <close> = assert(http.listen("127.0.0.1:0", {
    ["GET /phone"] = function() return PHONE:format(script), 200, { ["Content-Type"] = "text/html" } end,
    ["GET /hold"] = function() done:wait() end,
    ["GET /favicon.ico"] = function() end,
    ["POST /result"] = function(request)
      result = request:json()
      done:resolve()
    end,
    ["GET /*path"] = serve,
  }, { handler_timeout = 3600 }))
  M.dom("http://" .. server:address() .. "/phone", "--hide-scrollbars")
  assert(not result.error, result.error)
  return result.value
end

-- ---------------------------------------------------------------- mouse and keys

-- The browser itself acts only on these keys, and needs their codes for that.
local KEY_CODES = { Backspace = 8, Tab = 9, Enter = 13, Escape = 27, End = 35, Home = 36, ArrowDown = 40 }

---A browser's tab, which is controlled through the DevTools protocol. Its input is trusted, like a user's.
---@class spec.browser.tab
local tab_methods = {}

function tab_methods:command(method, params)
  self.last_id = self.last_id + 1
  assert(self.socket:send { id = self.last_id, method = method, params = params, sessionId = self.session })
  while true do
    local reply = json.decode((assert(self.socket:receive())))
    if reply.id == self.last_id then
      return assert(reply.result, reply.error and reply.error.message)
    end
  end
end

---Returns the value of an expression, once the page has been drawn again.
function tab_methods:get(expression)
  local drawn = "new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))"
  local reply = self:command("Runtime.evaluate", {
    expression = ("%s.then(() => (%s))"):format(drawn, expression), awaitPromise = true, returnByValue = true,
  })
  assert(not reply.exceptionDetails, reply.result.description)
  return reply.result.value
end

function tab_methods:visit(url, width, height)
  self:command("Emulation.setDeviceMetricsOverride",
    { width = width, height = height, deviceScaleFactor = 1, mobile = false })
  local address = ("%s?%d"):format(url, self.last_id) -- differs from that of the previous document
  self:command("Page.navigate", { url = address })
  local expression = ('document.readyState === "complete" && location.href.startsWith(%q)'):format(address)
  wait.till(function() -- an evaluation fails if the previous document ends meanwhile
    return select(2, pcall(self.get, self, expression)) == true
  end, 60)
end

---@param point string  an expression for [x, y] in the window
function tab_methods:click(point)
  local x, y = table.unpack(self:get(point))
  for _, kind in ipairs { "mousePressed", "mouseReleased" } do
    self:command("Input.dispatchMouseEvent", { type = kind, x = x, y = y, button = "left", clickCount = 1 })
  end
end

---@param ... string  keys, by their names in the DOM
function tab_methods:press(...)
  for _, key in ipairs { ... } do
    for _, kind in ipairs { "keyDown", "keyUp" } do
      self:command("Input.dispatchKeyEvent",
        { type = kind, key = key, text = #key == 1 and key or nil, windowsVirtualKeyCode = KEY_CODES[key] })
    end
  end
end

---Starts a browser, which ends with the test or the block. Skips the test if Chromium is not installed.
---@return spec.browser.tab
function M.tab()
  local chromium = launch("about:blank", "--remote-debugging-port=0", "--disable-smooth-scrolling")
  local url = wait.till(function() return chromium:stderr():match "listening on (ws://127.0.0.1:%S+)\n" end, 60)
  local socket = assert(http.websocket(url, { max_message = 1 << 24 }))
  require("lunode.test.cleanup").add(function() socket:close() end)
  local tab = setmetatable({ socket = socket, last_id = 0 }, { __index = tab_methods })
  local target = tab:command("Target.createTarget", { url = "about:blank" })
  tab.session = tab:command("Target.attachToTarget", { targetId = target.targetId, flatten = true }).sessionId
  return tab
end

return M
