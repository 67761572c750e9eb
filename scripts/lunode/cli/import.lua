-- `lunode import`: copies the keys of a Redis server, cluster or dump file into a node, and verifies the copy. The work
-- is done by the modules in cli/import.

local addresses = require "lunode.net.options"
local arguments = require "lunode.cli.arguments"
local dial_options = require "lunode.cli.dial_options"
local files = require "lunode.command.files"
local fs = require "lunode.util.fs"
local interruptible = require "lunode.command.interruptible"
local kinds = require "lunode.options.kinds"
local live = require "lunode.cli.import.live"
local loop = require "lunode.loop"
local options = require "lunode.options.parser"
local precheck = require "lunode.cli.import.precheck"
local source = require "lunode.cli.import.source"
local targets = require "lunode.cli.import.target"
local task = require "lunode.task"
local verifiers = require "lunode.cli.import.verifier"
local writers = require "lunode.cli.import.writer"

local M = {}

local SOURCE_OPTIONS = {
  kinds.option("source-user", kinds.USER, "user on the Redis server (default: the default user)"),
  kinds.option("source-tls", kinds.FLAG, "connect to the Redis server with TLS"),
  kinds.option("source-cacert", kinds.FILE, "use TLS, and trust these CA certificates (default: the system's)"),
  kinds.option("source-cert", kinds.FILE, "use TLS, and present this client certificate"),
  kinds.option("source-key", kinds.FILE, "private key of that certificate (default: in the certificate file)"),
}

M.help = ([[
usage: lunode import HOST:PORT|FILE [OPTION…]

Copies the keys, expiry times and functions of a Redis server, a Redis Cluster (give any of its nodes) or a dump file
(dump.rdb) into a node. From a server, it then follows the changes until Ctrl-C, and resumes after a lost connection.
The source may be Redis up to 8.8 or Valkey up to 9. Module types are not supported.

To move an application: wait for the message that the node has all changes, stop the application, and press Ctrl-C.
The import applies the remaining changes. If it exits with 0, start the application with the node's address.
The source's user needs +psync +replconf +ping +info, and in a cluster +cluster|nodes.
To follow the stream commands of Redis 8, the node's user needs +eval.

options:
  --node HOST:PORT      destination node (default 127.0.0.1:6380; LUNODE_NODE)
  --add                 import even if the node has keys; keys with the same name are replaced
  --once                exit as soon as the node has caught up with the source
  --verify              after the import, compare all keys, values and expiry times with the source, which must be
                        idle; if the node already has keys and --add is not given, only compare
%s
%s

The Redis server's password is read from the variable LUNODE_SOURCE_PASSWORD.
%s

examples:
  lunode import 10.0.0.5:6379 --verify
  lunode import /var/lib/redis/dump.rdb --node 10.0.0.1:6380

exit codes:
  0    the import is complete, and --verify found no difference
  1    the import is incomplete, or the node differs from the source; see the error message
  2    usage error
  130  interrupted before it was complete]]):format((options.help(SOURCE_OPTIONS, 20):gsub("\n[^\n]*$", "")),
    options.help(dial_options.options, 20), dial_options.help)

local OPTIONS = {
  { name = "node", value = "", help = "", default = "127.0.0.1:6380", parse = options.address, accepts = "HOST:PORT" },
  kinds.option("add", kinds.FLAG, ""),
  kinds.option("verify", kinds.FLAG, ""),
  kinds.option("once", kinds.FLAG, ""),
}
table.move(SOURCE_OPTIONS, 1, #SOURCE_OPTIONS, #OPTIONS + 1, OPTIONS)
table.move(dial_options.options, 1, #dial_options.options, #OPTIONS + 1, OPTIONS)

local PROGRESS_INTERVAL = 10 -- seconds

-- ---------------------------------------------------------------- the work

local function read_dumps(job, sink)
  if job.is_file then
    return source.read_file(job.from, sink)
  end
  for _, address in ipairs((source.primaries(job.from, job.as))) do
    source.read_server(address, job.as, sink):close()
  end
end

-- A pipe cannot be read twice. A server's dump costs it a fork, so it is checked only if it may have unsupported types.
local function check_source(job)
  if job.is_file and fs.first_special { job.from } then
    return
  elseif not job.is_file then
    if not source.has_modules(job.from, job.as) then
      return
    end
    print "the source has modules; checking a first dump for their data types"
  end
  precheck.run(function(sink)
    read_dumps(job, sink)
  end)
end

local function copy(job, target)
  check_source(job)
  local keys, began, reported = 0, loop.now(), loop.now()
  local function on_keys(count)
    keys = keys + count
    if loop.now() > reported + PROGRESS_INTERVAL then
      reported = loop.now()
      print(("%d keys so far"):format(keys))
    end
  end
  local function on_copied()
    print(("%s in %.1f s"):format(files.count(keys, "key"), loop.now() - began))
  end
  if job.is_file then
    source.read_file(job.from, writers.new(target):sink(on_keys))
    target:finish()
    return on_copied()
  end
  local commands = live.run {
    address = job.from, as = job.as, target = target, once = job.settings.once, stop = job.stop, on_keys = on_keys,
    on_copied = function()
      job.is_following = not job.settings.once
      on_copied()
    end,
  }
  target:finish()
  print(("the import is complete, with %s after the dump"):format(files.count(commands, "command")))
end

local function verify(job, target)
  local verifier = verifiers.new(target, not job.is_file)
  local sink = {
    key = function(...)
      verifier:key(...)
    end,
    library = function(code)
      verifier:library(code)
    end,
  }
  read_dumps(job, sink)
  target:flush()
  if not (job.settings.add and target.had_keys) then
    verifier:find_extra_keys()
  end
  if not job.settings.add then
    verifier:find_extra_libraries()
  end
  if verifier.differences > 0 then
    for _, example in ipairs(verifier.examples) do
      files.complain(example)
    end
    error("verification found " .. files.count(verifier.differences, "difference"), 0)
  end
  print(("verified %s: values and expiry times are equal"):format(files.count(verifier.keys, "key")))
end

-- An import of a server into itself would replay its own writes, and its verification would always succeed.
local function check_distinct(job, target)
  local id = target:call("INFO", "server"):match "run_id:(%x+)"
  for _, address in ipairs(id and source.primaries(job.from, job.as) or {}) do
    if source.run_id(address, job.as) == id then
      error("--node is the source itself; give the address of the lunode node", 0)
    end
  end
end

-- Raises what is wrong.
local function run(job)
  local settings = job.settings
  if not job.is_file and not options.address(job.from) then
    error("no such file, and not an address such as 10.0.0.5:6379", 0)
  end
  local target <close> = targets.connect(addresses.join(settings.node.host, settings.node.port),
    dial_options.read(settings))
  if not job.is_file then
    check_distinct(job, target)
  end
  if settings.add or not target.had_keys then
    copy(job, target)
  elseif settings.verify then
    print "the node already has keys, so nothing is imported; comparing only"
  else
    error("the node already has keys; give --add to keep them and replace those with the same name", 0)
  end
  if settings.verify then
    verify(job, target)
  end
end

-- The first Ctrl-C while changes are followed ends the import in order. Any other aborts it.
local function run_until_interrupted(job, on_interrupt)
  local is_aborted = false
  local worker = task.spawn(function()
    local ok, err = pcall(run, job)
    job.failure = not ok and tostring(err) or nil
    job.is_complete = ok
  end)
  on_interrupt(function()
    if not (job.is_following and job.stop:resolve()) then
      is_aborted = worker:cancel()
    end
  end)
  worker:join()
  if job.is_complete then
    return 0, true
  end
  return files.complain(("%s: %s"):format(job.from,
    is_aborted and "interrupted; the node may have only some of the keys" or job.failure)), not is_aborted
end

-- ---------------------------------------------------------------- the verb

local function source_tls(settings)
  local files_given = { ca = settings.source_cacert, cert = settings.source_cert, key = settings.source_key }
  return next(files_given) and files_given or settings.source_tls
end

---@param words string[]  the whole command line; words[1] is the verb
---@return integer code
function M.main(words)
  local rest = table.move(words, 2, #words, 1, {})
  local at = rest[1] and not rest[1]:find "^%-" and 1 or #rest -- the source is the first word or the last
  local from = not (rest[at] == "--help" or rest[at] == "-h") and table.remove(rest, at)
  local settings = arguments.settle(words, options.read(OPTIONS, rest, os.getenv))
  if not from then
    arguments.refuse(words, "a source address or file is required")
  elseif settings.source_key and not settings.source_cert then
    return files.complain("--source-key needs --source-cert", files.EXIT_USAGE)
  end
  local job = {
    from = from, is_file = files.exists(from), settings = settings, stop = task.event(),
    as = { user = settings.source_user, password = os.getenv "LUNODE_SOURCE_PASSWORD", tls = source_tls(settings) },
    is_following = false, is_complete = false, failure = nil,
  }
  return interruptible.run(function(on_interrupt)
    return run_until_interrupted(job, on_interrupt)
  end)
end

return M
