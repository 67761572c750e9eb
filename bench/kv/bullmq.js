// The load of `./dev bench bullmq`: JOBS jobs through one BullMQ queue at 127.0.0.1:PORT. Prints a line after each
// tenth of them. A tenth of the jobs is delayed, and a tenth has a priority, so that the sorted sets are queues too.
const { Queue, Worker } = require('bullmq');

const [port, jobs, keep] = process.argv.slice(2).map(Number);
const connection = { host: '127.0.0.1', port };
const BATCH = 100;
const BACKLOG = 1000; // jobs that are added and not yet completed

const queue = new Queue('bench', { connection, defaultJobOptions: { removeOnComplete: keep } });
const worker = new Worker('bench', async () => {}, { connection, concurrency: 50 });
const optionsOf = (n) => (n % 10 === 0 ? { delay: 5 } : n % 10 === 1 ? { priority: 1 + (n % 7) } : {});
let completed = 0;
let wake = () => {};

for (const source of [queue, worker]) {
  source.on('error', (error) => {
    console.error(error);
    process.exit(1);
  });
}

worker.on('completed', () => {
  completed++;
  if (completed % (jobs / 10) === 0) console.log(completed);
  if (completed === jobs) process.exit(0);
  wake();
});

(async () => {
  await worker.waitUntilReady();
  console.log(0);
  for (let added = 0; added < jobs; added += BATCH) {
    while (added - completed > BACKLOG - BATCH) await new Promise((resolve) => { wake = resolve; });
    const numbers = Array.from({ length: BATCH }, (_, i) => added + i);
    await queue.addBulk(numbers.map((n) => ({ name: 'job', data: { n }, opts: optionsOf(n) })));
  }
})();
