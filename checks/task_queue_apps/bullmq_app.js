// The BullMQ program of checks/task_queues.py: a worker, or with a number the sender of so many tasks.

const { appendFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const Redis = require("ioredis");

const connection = new Redis(process.env.BROKER, { maxRetriesPerRequest: null });
const abandonedMs = 1000 * process.env.ABANDONED_S;

async function send(count) {
  const queue = new Queue("notes", { connection });
  for (let number = 0; number < count; ) {
    try {
      await queue.add("note", { number }, { jobId: `job${number}` }); // with its id, a second try adds nothing
      number++;
    } catch (error) {
      if (abandonedMs > 60_000) throw error;
      console.error(error);
      await sleep(500);
    }
  }
  connection.disconnect();
}

if (process.argv[2]) {
  send(Number(process.argv[2]));
} else {
  const note = async (job) => appendFileSync(process.env.RUNS, `${job.data.number}\n`);
  const times = { lockDuration: abandonedMs, stalledInterval: abandonedMs, maxStalledCount: 9, runRetryDelay: 500 };
  new Worker("notes", note, { connection, concurrency: 4, ...times }).on("error", console.error);
}
