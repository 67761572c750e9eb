-- lunode.program in a simulated world: the programs that a node was given are functions.

local M = {}

local SECONDS = 0.01

---@class lunode.sim.program
local methods = {}
local metatable = { __index = methods, __name = "lunode.program" }

local function write(self, what, text)
  if not self.pipes_closed then
    self.callback(what, text)
  end
end

local function finish(self, what, value)
  self.timer:close()
  if not self.over then
    self.over = true
    write(self, "output", nil)
    write(self, "errors", nil)
    self.callback(what, value)
  end
end

function methods:kill(signal)
  if not self.over then
    self.chunks = nil
    if self.timer then
      self.timer:close()
    end
    self.timer = self.node.loop:internal_timer(0, function()
      finish(self, "signal", signal or "TERM")
    end)
  end
end

function methods:pause() end -- what it writes is there at once

function methods:resume() end

function methods:close_pipes()
  self.pipes_closed = true
end

local function run(self, input)
  local output, code, errors, seconds = self.program(self.words, input)
  self.timer = self.node.loop:internal_timer(seconds or SECONDS, function()
    for _, pipe in ipairs { { "output", output or "" }, { "errors", errors or "" } } do
      if pipe[2] ~= "" then
        write(self, pipe[1], pipe[2])
      end
    end
    finish(self, "exit", code or 0)
  end)
end

function methods:write(chunk)
  if self.chunks then
    table.insert(self.chunks, chunk)
    return true
  end
end

-- The function that stands for a program needs all of its input.
function methods:close_input()
  local chunks = self.chunks
  self.chunks = nil
  if chunks then
    run(self, table.concat(chunks))
  end
end

---@param node lunode.sim.node
---@return table
function M.module(node)
  return {
    start = function(words, _, _, input, callback)
      local program = (node.options.programs or {})[words[1]]
      if not program then
        return nil, ("cannot start %s: No such file or directory"):format(words[1]), "ENOENT"
      end
      local self = setmetatable({
        node = node, program = program, words = words, callback = callback, over = false, pipes_closed = false,
        timer = nil, chunks = not input and {} or nil,
      }, metatable)
      if input then
        run(self, input)
      end
      return self
    end,
  }
end

return M
