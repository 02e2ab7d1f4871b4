// The BullMQ program of checks/compatibility/task_queues.py: a worker, or with a number the sender of so many tasks.

const { appendFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const Redis = require("ioredis");

const senders = Number(process.env.SENDERS ?? 1); // each has a connection of its own
const connect = () => new Redis(process.env.BROKER, { maxRetriesPerRequest: null });
const abandonedMs = 1000 * process.env.ABANDONED_S;

async function send(first, count) {
  const connection = connect();
  const queue = new Queue("notes", { connection });
  for (let number = first; number < count; ) {
    try {
      await queue.add("note", { number }, { jobId: `job${number}` }); // with its id, a second try adds nothing
      number += senders;
    } catch (error) {
      if (abandonedMs > 60_000) throw error;
      console.error(error);
      await sleep(500);
    }
  }
  connection.disconnect();
}

if (process.argv[2]) {
  for (let first = 0; first < senders; first++) send(first, Number(process.argv[2]));
} else {
  const note = async (job) => appendFileSync(process.env.RUNS, `${job.data.number}\n`);
  const times = { lockDuration: abandonedMs, stalledInterval: abandonedMs, maxStalledCount: 9, runRetryDelay: 500 };
  new Worker("notes", note, { connection: connect(), concurrency: 4, ...times }).on("error", console.error);
}
