-- Seeds and --join with the C library's resolver and dnsmasq, in namespaces whose first name server does not answer.

local body = require "lunode.test.body"
local lunode = require "spec.support.lunode"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local NODE = [[
return require("lunode.node").define { name = "app", start = function(self)
  self.peers:discover("shop", "app.test:7001")
  self.peers:listen { on_members = function(ids) print("members: " .. table.concat(ids, " ")) io.stdout:flush() end }
end }]]

local SILENT = [[
assert(require("lunode.udp").bind("127.0.0.53", 53, { on_message = function() end }))
io.open("up", "w"):close()]]

-- The resolver's timeout is its default, five seconds. A shell is the first process, so all others end with it.
local RUN = [[
ip link set lo up && for name in nsswitch.conf resolv.conf; do mount --bind $name /etc/$name || exit; done
"$0" run silent.lua &
PATH=$PATH:/usr/sbin dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --addn-hosts="$PWD/hosts" \
  --local=/test/ --bind-interfaces --listen-address=127.0.0.54 2>dnsmasq.log &
until [ -e up ] && grep -qs ' read ' dnsmasq.log; do sleep 0.05; done
for i in 1 2; do
  "$0" run app.lua --id n$i --data n$i --cluster-listen 127.0.0.$i:7001 &
done
"$0" kv --id k1 --data k1 --listen 127.0.0.1:6001 --cluster-listen 127.0.0.1:6011 --cluster-init k1=127.0.0.1:6011 &
"$0" kv --id k2 --data k2 --listen 127.0.0.1:6002 --cluster-listen 127.0.0.1:6012 --join kv.test:6011 \
  --cluster-address kv.test:6012 &
wait]]

it("seeds and --join outlast the resolver's failover to its second name server", function()
  local unshare = { "unshare", "--map-root-user", "--net", "--mount", "--pid", "--kill-child" }
  if process.start { "sh", "-c", table.concat(unshare, " ") .. " ip link set lo up" }:wait() ~= 0 then
    return pending "no namespaces can be made here"
  end
  local dir = tmp.dir()
  for name, text in pairs {
    ["app.lua"] = NODE, ["silent.lua"] = SILENT, ["nsswitch.conf"] = "hosts: dns\n",
    ["resolv.conf"] = "nameserver 127.0.0.53\nnameserver 127.0.0.54\n",
    hosts = "127.0.0.1 app.test kv.test\n127.0.0.2 app.test\n",
  } do
    tmp.write(dir .. "/" .. name, text)
  end
  local words = table.move({ "sh", "-c", RUN, lunode.bin }, 1, 4, #unshare + 1, unshare)
  words.cwd = dir
  local all = process.start(words)
  wait.till(function()
    body.extend() -- the joining member needs three lookups
    assert(all:is_alive(), all:stderr())
    assert.not_matches("lookup timeout", all:stderr())
    return all:stdout():find "members: n1 n2" and all:stderr():find "this member is a voter now"
  end, 90, "the members to meet")
end)
