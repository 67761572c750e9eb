-- `lunode trace`: what a command goes through in a cluster, put together from what each member has seen (RAFT TRACE).

local arguments = require "lunode.cli.arguments"
local dial_options = require "lunode.cli.dial_options"
local files = require "lunode.command.files"
local loop = require "lunode.loop"
local options = require "lunode.options.parser"
local task = require "lunode.task"

local M = {}

local AGAIN = 0.05 -- seconds between two looks
local LAST = 0.3 -- seconds in which the other members apply it, too
local PATIENCE = 5 -- seconds for an answer

M.help = ([[
usage: lunode trace [OPTION…] KEY
       lunode trace [OPTION…] COMMAND KEY [ARGUMENT…]

Traces a command through a cluster of `lunode kv` nodes: which member receives it, where it is forwarded, and when it is
appended to the log, synced on each member, committed, applied and answered. With only a KEY, the next command on that
key from any client is traced; otherwise COMMAND is sent and traced. The members record events only during the trace.

options:
  --node HOST:PORT[,…]  member addresses; the first that responds receives COMMAND, and the others are discovered
                        (default 127.0.0.1:6380; LUNODE_NODE)
  --timeout SECONDS     time to wait for a command on the key (default 60)
%s

%s
Times come from the members' clocks, corrected by an offset measured for each member. They are accurate to half the
round-trip time.

examples:
  lunode trace --node 10.0.0.1:6380 SET greeting hello
  lunode trace user:17:cart

exit codes:
  0    a command was traced
  1    no command arrived in time, or the members are unreachable
  2    usage error
  130  interrupted]]):format(options.help(dial_options.options, 20), dial_options.help)

local OPTIONS = {
  { name = "node", value = "", help = "", default = "127.0.0.1:6380", parse = dial_options.NODES.parse,
    accepts = dial_options.NODES.accepts },
  { name = "timeout", value = "", help = "", default = "60", parse = options.integer(1, 3600),
    accepts = "seconds, from 1 to 3600" },
}
table.move(dial_options.options, 1, #dial_options.options, #OPTIONS + 1, OPTIONS)

local ALONE = { ["--help"] = true, ["-h"] = true, ["--tls"] = true }

-- Options come first: what follows is a command's, whatever it looks like.
local function split(words)
  local i = 2
  while words[i] and words[i]:sub(1, 1) == "-" do
    i = i + ((words[i]:find "=" or ALONE[words[i]]) and 1 or 2)
  end
  return table.move(words, 2, math.min(i - 1, #words), 1, {}), table.move(words, i, #words, 1, {})
end

-- ---------------------------------------------------------------- asking

-- What a member answers; nil where it does not, as it has just ended, say.
local function ask(peer, ...)
  local ok, reply = pcall(peer.call, peer, ...)
  return ok and reply or nil, reply
end

-- Connections to all members that can be reached, the first of those given first. Their members follow the key.
local function connect_all(nodes, as, key, limit)
  local first, err
  for _, node in ipairs(nodes) do
    first, err = dial_options.connect(node, as, PATIENCE)
    if first then
      break
    end
  end
  local status = nil
  if first then
    status, err = ask(first, "RAFT", "STATUS")
  end
  if not status then
    return nil, err
  end
  local peers = { first }
  for _, member in ipairs(status.members) do
    local node = member.id ~= status.id and dial_options.node(member.client)
    peers[#peers + 1] = node and dial_options.connect(node, as, PATIENCE) or nil
  end
  for _, peer in ipairs(peers) do
    ask(peer, "RAFT", "TRACE", key, limit)
  end
  return peers
end

-- How much a member's clock is ahead of ours, where more than the time of the answer tells of it.
local function ahead(told, asked, answered)
  local difference = tonumber(told) - (asked + answered) / 2
  return math.abs(difference) > answered - asked and difference or 0
end

-- What all members have seen: id → events, with our times.
local function look(peers)
  local all, order = {}, {}
  for _, peer in ipairs(peers) do
    local asked = loop.time()
    local told = ask(peer, "RAFT", "TRACE")
    local difference = told and ahead(told.time, asked, loop.time())
    for _, seen in ipairs(told and told.seen or {}) do
      if not all[seen.id] then
        all[seen.id] = {}
        order[#order + 1] = seen.id
      end
      for _, event in ipairs(seen.events) do
        table.insert(all[seen.id], { time = tonumber(event[1]) - difference, member = told.member, what = event[2] })
      end
    end
  end
  return all, order
end

local function has_ended(events)
  for _, event in ipairs(events) do
    if event.what:find "^answered" then
      return true
    end
  end
  return false
end

-- The events of the first command that was answered.
local function await(peers, deadline)
  repeat
    local all, order = look(peers)
    for _, id in ipairs(order) do
      if has_ended(all[id]) then
        task.sleep(LAST)
        return look(peers)[id]
      end
    end
    task.sleep(AGAIN)
  until loop.now() > deadline
end

-- ---------------------------------------------------------------- showing

local function show(events)
  for i, event in ipairs(events) do
    event.place = i
  end
  table.sort(events, function(a, b)
    return a.time < b.time or a.time == b.time and a.place < b.place
  end)
  local width = 0
  for _, event in ipairs(events) do
    width = math.max(width, #event.member)
  end
  for _, event in ipairs(events) do
    print(("%9.2f ms  %-" .. width .. "s  %s"):format((event.time - events[1].time) * 1000, event.member, event.what))
  end
end

local function run(settings, words)
  local key = words[2] or words[1]
  local peers, err = connect_all(settings.node, dial_options.read(settings), key, settings.timeout)
  if not peers then
    return files.complain(tostring(err), options.EXIT_FAILURE)
  elseif words[2] then
    local reply
    reply, err = ask(peers[1], table.unpack(words))
    if reply == nil and err then
      files.complain(tostring(err))
    end
  end
  local events = await(peers, loop.now() + (words[2] and PATIENCE or settings.timeout))
  for _, peer in ipairs(peers) do
    ask(peer, "RAFT", "TRACE", key, 0)
    peer:close()
  end
  if not events then
    return files.complain(("no command on %s arrived before the timeout"):format(key), options.EXIT_FAILURE)
  end
  show(events)
  return 0
end

local function run_guarded(...)
  local _ <close> = loop.signal("INT", function()
    os.exit(files.EXIT_INTERRUPTED)
  end)
  local ok, result = pcall(run, ...)
  return ok and result or files.complain(tostring(result), options.EXIT_FAILURE)
end

---@param words string[]  the whole command line; words[1] is the verb
---@return integer code
function M.main(words)
  local given, rest = split(words)
  local settings = arguments.settle(words, options.read(OPTIONS, given, os.getenv))
  if not rest[1] then
    arguments.refuse(words, "trace needs a key")
  end
  return (task.run(run_guarded, settings, rest)) or 1
end

return M
