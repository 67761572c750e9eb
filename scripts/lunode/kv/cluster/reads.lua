-- Commands that read, on a member of a cluster: they wait for a read index (runtime/reads), and run here. Those of a
-- connection with a proposal in flight run after that, so that replies keep the order of the commands.

local committed = require "lunode.kv.path.committed"
local errors = require "lunode.kv.errors"
local loop = require "lunode.loop"
local queues = require "lunode.runtime.reads"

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

local function refuse(node, request, reason)
  if not node.health.refusal then
    committed.refuse(node, request, reason and errors.refusal("CLUSTERDOWN", reason .. "; the command was not executed")
      or errors.DOWN)
  elseif not committed.refuse_if_unsound(node, request) then -- it needs no data, and has only waited for its turn
    M.run(node, request)
  end
end

---@param node lunode.kv.node
---@param patience number  seconds
---@return lunode.node.reads
function M.new(node, patience)
  local queue
  queue = queues.new(patience, function(upto, err)
    if not err or node.cluster.closed then
      return run_confirmed(node, queue, upto)
    end
    queue:drain(upto, refuse, node, node.cluster:refusal())
    node.dispatcher.end_turn()
  end)
  return queue
end

return M
