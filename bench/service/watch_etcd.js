// The clients of bench/service/watch.sh that watch etcd: one gRPC connection each. It behaves like bench/service/watch_load.lua.
//
//   node bench/service/watch_etcd.js ADDRESS WATCHERS CHANGES
const http2 = require("node:http2");

const [address, watchers, changes] = [process.argv[2], Number(process.argv[3]), Number(process.argv[4])];

// A length-delimited Protocol Buffers field of less than 128 bytes.
const field = (number, bytes) => Buffer.concat([Buffer.from([number << 3 | 2, bytes.length]), Buffer.from(bytes)]);
const frame = (message) => Buffer.concat([Buffer.from([0, 0, 0, 0, message.length]), message]);
const call = (session, path) =>
  session.request({ ":method": "POST", ":path": path, "content-type": "application/grpc", te: "trailers" });

const KEY = "flag/dark_mode";
const WATCH = frame(field(1, Buffer.concat([field(1, "flag/"), field(2, "flag0")])));
const PUT = frame(Buffer.concat([field(1, KEY), field(2, '{"percent":50,"version":1}')]));

const writer = http2.connect(`http://${address}`);
let delivered = 0;

function onChange() {
  if (++delivered === watchers * changes) console.log("done");
  else if (delivered % watchers === 0) call(writer, "/etcdserverpb.KV/Put").end(PUT).resume();
}

const watch = () => new Promise((created) => {
  const stream = call(http2.connect(`http://${address}`), "/etcdserverpb.Watch/Watch");
  let bytes = Buffer.alloc(0);
  stream.on("data", (piece) => {
    bytes = Buffer.concat([bytes, piece]);
    while (bytes.length >= 5 && bytes.length >= 5 + bytes.readUInt32BE(1)) {
      const end = 5 + bytes.readUInt32BE(1);
      if (bytes.subarray(5, end).includes(KEY)) onChange();
      else created();
      bytes = bytes.subarray(end);
    }
  });
  stream.write(WATCH);
});

(async () => {
  for (let i = 0; i < watchers; i++) await watch();
  console.log("ready");
})();
