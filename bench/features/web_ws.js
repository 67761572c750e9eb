// web_ws.js PORT: a WebSocket server that echoes, as /socket of web_lunode.lua does.
const { WebSocketServer } = require("ws");

new WebSocketServer({ host: "127.0.0.1", port: process.argv[2] }).on("connection", (socket) =>
  socket.on("message", (data, binary) => socket.send(data, { binary })));
