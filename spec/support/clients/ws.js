// npm's ws as the peer of lunode.http: ws.js HOST PORT. It checks an echo server at /echo, and then serves WebSockets
// itself and asks /dial?port=N to check lunode's client against it.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { WebSocket, WebSocketServer } = require("ws");

const address = `${process.argv[2]}:${process.argv[3]}`;

async function checkServer() {
  const socket = new WebSocket(`ws://${address}/echo`, ["other", "chat"]);
  await once(socket, "open");
  assert.equal(socket.protocol, "chat");
  for (const size of [0, 1, 125, 126, 65535, 65536, 300001]) {
    const bytes = Buffer.from(Array.from({ length: size }, (_, i) => i * 7));
    socket.send(bytes);
    assert.deepEqual(await once(socket, "message"), [bytes, true]);
  }
  const text = Buffer.from("snow \u2603");
  socket.send(text.subarray(0, 6), { binary: false, fin: false }); // ends within a character
  socket.ping("between");
  assert.equal(String((await once(socket, "pong"))[0]), "between");
  socket.send(text.subarray(6), { binary: false });
  assert.deepEqual(await once(socket, "message"), [text, false]);
  socket.close(4000, "done");
  assert.deepEqual((await once(socket, "close")).map(String), ["4000", "done"]);
}

async function checkClient() {
  const server = new WebSocketServer({ host: "127.0.0.1", port: 0 });
  await once(server, "listening");
  const closed = new Promise((resolve) => {
    server.on("connection", (socket) => {
      socket.send("wel", { fin: false });
      socket.ping();
      socket.once("pong", () => socket.send("come"));
      socket.on("message", (data, binary) => socket.send(data, { binary }));
      socket.on("close", (code, reason) => resolve([code, String(reason)]));
    });
  });
  const response = await fetch(`http://${address}/dial?port=${server.address().port}`);
  assert.equal(await response.text(), "welcome");
  assert.deepEqual(await closed, [4001, "bye"]);
}

checkServer().then(checkClient).then(() => {
  console.log("ok");
  process.exit(0);
});
