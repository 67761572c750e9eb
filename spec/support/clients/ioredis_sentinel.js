// npm's ioredis in its Sentinel mode, with the member at HOST PORT as the sentinel, while the leader is killed.
const assert = require('assert');
const Redis = require('ioredis');
const { failover, run } = require('./steps');

const [host, port] = process.argv.slice(2);

function connect(options) {
  const client = new Redis({ sentinels: [{ host, port: Number(port) }], name: 'mymaster', ...options });
  client.on('error', () => {}); // a lost connection, after which it asks the sentinels again
  return client;
}

const master = connect();

run({
  replica: async () => {
    assert.equal(await master.set('io:sentinel', 'value'), 'OK');
    const replica = connect({ role: 'slave' });
    assert.equal(await replica.get('io:sentinel'), 'value');
    replica.disconnect();
  },

  failover: () => failover({ set: (key, value) => master.set(key, value), get: (key) => master.get(key) }),
});
