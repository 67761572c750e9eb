-- Loads a page in headless Chromium and returns the DOM after the page's scripts have run.

local http = require "lunode.http"
local process = require "lunode.test.process"
local task = require "lunode.task"
local tmp = require "lunode.test.tmp"

local M = {}

local FLAGS = {
  "--headless", "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run", "--window-size=1200,800",
  -- Chromium must contact nothing but the page under test.
  "--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync",
  "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
}

---Starts a browser that prints the DOM once the page has loaded. Skips the test if Chromium is not installed.
---@param url string  a file: URL, or an http: URL on 127.0.0.1
---@param ... string  more flags
---@return lunode.test.process
function M.start(url, ...)
  if not os.execute "command -v chromium >/dev/null" then
    require("busted").pending "chromium is not installed (./dev test --all installs it)"
  end
  local home = tmp.dir()
  local command = { "chromium", "--user-data-dir=" .. home .. "/profile", "--dump-dom", url, table.unpack(FLAGS) }
  table.move({ ... }, 1, select("#", ...), #command + 1, command) -- the last of two flags counts
  if select(2, process.run { "id", "-u" }) == "0\n" then
    command[#command + 1] = "--no-sandbox" -- Chromium refuses to start its sandbox as root
  end
  command.env = { HOME = home }
  return process.start(command)
end

---A browser that hangs or crashes fails the test.
---@param url string
---@param ... string  more flags
---@return string dom
function M.dom(url, ...)
  local chromium = M.start(url, ...)
  local code = chromium:wait(60)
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

return M
