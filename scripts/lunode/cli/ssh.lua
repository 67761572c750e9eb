-- Reaches consoles on another machine through the user's `ssh`, which forwards Unix sockets in a private directory.
-- No port is opened, and the other machine needs only a shell.

local files = require "lunode.command.files"
local json = require "lunode.json"
local layouts = require "lunode.command.up_layout"
local posix = require "lunode.posix"
local process = require "lunode.process"
local task = require "lunode.task"
local text_file = require "lunode.util.text_file"

local quote = files.quote

local M = {}

local POLL = 0.02 -- seconds

local REMOTE = [[cd -- %s || exit; echo "lunode-dir $PWD"; cat cluster.json 2>/dev/null; echo; echo lunode-ready; cat]]

-- As a background job, ssh can ask for a password and ignores Ctrl-C. It ends with our pipe, even after kill -9.
-- lunode.process cannot start this job, which must share our terminal and clean up after we have ended.
local LOCAL = [[
dir=%s host=%s; trap '' HUP; exec 3<&0 >/dev/null 2>&1
{ cat <&3; ssh -F /dev/null -S "$dir/control" -O exit -- "$host"; rm -rf "$dir"; } | {
  ssh -M -T -S "$dir/control" -o ControlPersist=no -o ClearAllForwardings=yes -o RemoteCommand=none \
    -o ConnectTimeout=5 -o ServerAliveInterval=10 %s -- "$host" %s; echo lunode-ended
} >"$dir/output" 2>&1 &]]

---@class lunode.cli.ssh
---@field host string
---@field path string  of the remote directory, as typed
---@field lock lunode.task.semaphore
---@field pipe file*?
---@field dir string?
---@field sockets table<string, string>  the local paths, by remote ones
local methods = {}
local metatable = { __index = methods, __name = "lunode.cli.ssh" }

local function output(self)
  return self.dir and text_file.read(self.dir .. "/output") or ""
end

-- Only the first connection may ask the user, because the prompt has the terminal afterwards.
local function connect(self)
  if not self.dir or output(self):find "lunode%-ended" then
    local batch = self.pipe and self.pipe:close() and "-o BatchMode=yes" or ""
    self.dir, self.sockets = assert(posix.mkdtemp "/tmp/lunode-ssh."), {}
    self.pipe = assert(io.popen(LOCAL:format(quote(self.dir), quote(self.host), batch, -- luacheck: ignore 143
      quote("sh -c " .. quote(REMOTE:format(quote(self.path))))), "w"))
  end
  while true do
    local text = output(self)
    local said = text:match "^(.-)%s*lunode%-ended"
    if said then
      return nil, ("ssh %s failed: %s"):format(self.host, said:match "[^\r\n]*$")
    elseif text:find "lunode%-ready" then
      return text:match "lunode%-dir ([^\n]*)\n(.*)lunode%-ready"
    end
    task.sleep(POLL)
  end
end

---Connects. In a task.
---@return table[]? nodes  if the directory is one of `lunode up`
function methods:nodes()
  local dir, manifest = connect(self)
  local layout = dir and layouts.check(json.decode(manifest))
  return layout and layouts.nodes(layout) or nil
end

---Forwards a socket, and connects again if necessary. In a task.
---@param name string  relative to the remote directory
---@return string? path, string? err
function methods:forward(name)
  self.lock:acquire()
  local _ <close> = setmetatable({}, { __close = function() self.lock:release() end })
  local dir, err = connect(self)
  if not dir or self.sockets[name] then
    return self.sockets[name], not dir and err or nil
  end
  local path = ("%s/%s"):format(self.dir, (name:gsub("%W", "_")))
  local result, why = process.run {
    "ssh", "-F", "/dev/null", "-S", self.dir .. "/control", "-O", "forward",
    "-L", path .. ":" .. (dir .. "/" .. name):gsub("[:\\]", "\\%0"), "--", self.host,
  }
  if not result or result.code ~= 0 then
    return nil, ("ssh %s failed: %s"):format(self.host, result and result.errors:match "[^\r\n]*" or why)
  end
  self.sockets[name] = path
  return path
end

---@param host string  "host" or "user@host"
---@param path string  of a directory; a relative one starts at the user's home
---@return lunode.cli.ssh
function M.new(host, path)
  return setmetatable({
    host = host:gsub("[][]", ""), path = path:gsub("^~%f[/\0]", "."), lock = task.semaphore(1), sockets = {},
  }, metatable)
end

return M
