-- The service of docs/guide/watch.md, watched by clients that share no code with lunode.

local lunode = require "spec.support.lunode"
local ports = require "lunode.test.ports"
local process = require "lunode.test.process"
local tmp = require "lunode.test.tmp"
local wait = require "lunode.test.wait"

local PYTHON = [==[
import msgpack, socket, sys

connection, replies = socket.create_connection(("127.0.0.1", int(sys.argv[1]))), msgpack.Unpacker()

def call(method, *args):
    connection.sendall(msgpack.packb([0, 1, method, args]))
    while (reply := next(replies, None)) is None:
        replies.feed(connection.recv(65536) or exit("the connection was closed"))
    if reply[2] is not None:
        raise RuntimeError(reply[2])
    return reply[3]

snapshot = call("service.watch", "mail/")
call("send", "from Python")
batch = call("service.watch", "mail/", {"after": snapshot["cursor"]})
print([change["value"] for change in batch["changes"]], call("receive"))
]==]

local NODE = [==[
const url = `http://127.0.0.1:${process.argv[1]}`;
const events = await fetch(`${url}/service.watch?prefix=mail/`);
await fetch(`${url}/send`, { method: "POST", body: JSON.stringify(["from Node.js"]) });

let text = "";
for await (const piece of events.body.pipeThrough(new TextDecoderStream())) {
  const lines = (text + piece).split("\n");
  text = lines.pop();
  for (const line of lines.filter((line) => line.startsWith("data: "))) {
    const batch = JSON.parse(line.slice(6));
    console.log(batch.snapshot, batch.changes.map((change) => change.value));
    if (!batch.snapshot) process.exit();
  }
}
]==]

describe("a watch", function()
  local rpc_port, http_port

  before_each(function()
    local dir = tmp.dir()
    rpc_port, http_port = tostring(ports.free()), tostring(ports.free())
    tmp.write(dir .. "/inbox.lua", tmp.read("docs/guide/watch.md"):match "```lua\n(%-%- inbox.lua\n.-)```")
    local member = lunode.start { "run", "inbox.lua", "--listen", "127.0.0.1:" .. rpc_port,
      "--http-listen", "127.0.0.1:" .. http_port, cwd = dir }
    wait.till(function() return member:stdout():find "listens on" end)
  end)

  it("reaches Python over MessagePack-RPC", function()
    assert.same({ 0, "['from Python'] from Python\n", "" },
      { process.run { "/usr/bin/python3", "-c", PYTHON, rpc_port } })
  end)

  it("reaches Node.js as server-sent events", function()
    local code, out, err = process.run { "node", "--input-type=module", "-e", NODE, http_port }
    assert.same({ 0, "true []\nfalse [ 'from Node.js' ]\n" }, { code, out }, err)
  end)
end)
