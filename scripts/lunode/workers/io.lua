-- The I/O module of lunode.workers: starts worker processes, and exchanges messages with them over pipes. cli/worker is
-- the other end, and sim/os/workers the simulated implementation.
--
-- A frame is a MessagePack value after its length. The parent first sends [runtime, setup], then requests, and an empty
-- frame to end the worker. The worker sends replies, ["log", level, text] and ["find", name, templates].

local buffers = require "lunode.task.buffer"
local fs = require "lunode.util.fs"
local loop = require "lunode.loop"
local msgpack = require "lunode.msgpack"
local program = require "lunode.program"
local text_file = require "lunode.util.text_file"

local M = {}

local EXECUTABLE = fs.executable()
local EXIT_TIMEOUT = 2 -- seconds for the finalizers of a worker's module
local MAX_LINE = 64 << 10

M.read_source = text_file.read

---@class lunode.worker_io.events
---@field find lunode.node.finder
---@field on_reply fun(reply: table)
---@field on_log fun(level: string, text: string)  the only one that can follow `stop` or `kill`
---@field on_exit fun(why: string)

---@class lunode.worker_io.process
---@field package handle lunode.program.object
---@field package events lunode.worker_io.events
---@field package input lunode.task.buffer
---@field package size integer?  of the frame whose length has been read
---@field package line string  the incomplete last line of its output
---@field package is_released boolean
---@field package timer lunode.timer?
local methods = {}
local metatable = { __index = methods, __name = "lunode.worker_io.process" }

---@param bytes string
function methods:send(bytes)
  self.handle:write(string.pack("s4", bytes))
end

function methods:kill()
  self.is_released = true
  self.handle:kill "KILL"
end

---Lets a worker without a call exit.
function methods:stop()
  self.is_released = true
  self:send ""
  self.timer = loop.unowned_timer(EXIT_TIMEOUT, function() self:kill() end)
end

local function on_message(self, message)
  if message[1] == "log" then
    self.events.on_log(message[2], message[3])
  elseif self.is_released then
    return
  elseif message[1] == "find" then
    local text, path = self.events.find(message[2], message[3])
    self:send(msgpack.encode { text = text, path = path })
  else
    self.events.on_reply(message)
  end
end

local function on_frames(self, data)
  local input = self.input
  input:append(data)
  while input.size >= (self.size or 4) do
    if self.size then
      local frame = input:take(self.size)
      self.size = nil
      on_message(self, (msgpack.decode_own(frame)))
    else
      self.size = string.unpack("I4", input:take(4))
    end
  end
end

local function flush_line(self)
  if self.line ~= "" then
    self.events.on_log("info", self.line)
    self.line = ""
  end
end

-- Whole lines, because a secret that is split would not be redacted.
local function on_text(self, data)
  for text, ending in data:gmatch "([^\n]*)(\n?)" do
    self.line = self.line .. text
    if ending ~= "" or #self.line > MAX_LINE then
      flush_line(self)
    end
  end
end

-- Its last output is read in this iteration. The pipes may never end, because a descendant can hold them.
local function on_exit(self, why)
  self.handle:kill "KILL"
  loop.unowned_defer(function()
    self.handle:close_pipes()
    flush_line(self)
    if self.timer then
      self.timer:close()
    end
    if not self.is_released then
      self.events.on_exit(why)
    end
  end)
end

local function on_event(self, what, value)
  if what == "output" and value then
    on_frames(self, value)
  elseif what == "errors" and value then
    on_text(self, value)
  elseif what == "exit" then
    on_exit(self, ("exited with code %d"):format(value))
  elseif what == "signal" then
    on_exit(self, ("was terminated by SIG%s"):format(value))
  end
end

---@param runtime string  the module whose `open` the worker calls
---@param setup lunode.workers.setup
---@param events lunode.worker_io.events
---@return lunode.worker_io.process? process
---@return string? err
function M.start(runtime, setup, events)
  if not package.preload["lunode.program"] then
    return nil, "only the lunode binary can start workers, and not a stock lua5.4"
  end
  local self = setmetatable({ events = events, input = buffers.new(), line = "", is_released = false }, metatable)
  local handle, err = program.start_worker({ EXECUTABLE, "--worker", setup.module }, {}, nil, "", function(what, value)
    on_event(self, what, value)
  end)
  if not handle then
    return nil, err
  end
  self.handle = handle
  self:send(msgpack.encode { runtime, setup })
  return self
end

return M
