-- Commands that read, on a member of a cluster: they wait for a read index (node/reads), and run here. Those of a
-- connection with a proposal in flight run after that, so that replies keep the order of the commands.

local committed = require "lunode.kv.path.committed"
local loop = require "lunode.loop"
local queues = require "lunode.node.reads"

local M = {}

---Runs a read that has left the queue.
---@param node lunode.kv.node
---@param request lunode.kv.request  `bound` is the proposal after which it runs
---@param is_sliced? boolean
---@return boolean? is_late  the time slice is over
function M.run(node, request, is_sliced)
  local bound = request.bound
  if bound and not bound.done then
    bound.behind = bound.behind or {}
    bound.behind[#bound.behind + 1] = request
  else
    committed.answer(node, request)
  end
  return is_sliced and node.writes.applier:is_late()
end

-- Runs the reads that a read index covers, over several iterations if they are slow, so that heartbeats continue.
local function run_confirmed(node, queue, upto)
  if node.cluster.closed or node.lasting then -- the store then has writes that must not be seen yet
    return queue:rewind()
  end
  queue:drain(upto, M.run, node, true)
  node.dispatcher.end_turn()
  if queue:has(upto) then
    loop.defer(function()
      run_confirmed(node, queue, upto)
    end)
  end
end

---@param node lunode.kv.node
---@return lunode.node.reads
function M.new(node)
  local queue
  queue = queues.new(function(upto, err)
    return not err and run_confirmed(node, queue, upto)
  end)
  return queue
end

return M
