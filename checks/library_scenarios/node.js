// Runs the scenario of one library for Node, and prints its result: LIBRARY URL URL URL.

const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");

// All results of tasks that each call `work` so many times with their client.
async function together(work, clients, times) {
  const run = async (client, number) => {
    const results = [];
    while (results.length < times) results.push(await work(client, number));
    return results;
  };
  return (await Promise.all(clients.map(run))).flat();
}

const scenarios = {
  async bullmq(clients) {
    const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");
    const options = clients.slice(0, 3).map((client) => ({ connection: { ...client.options, maxRetriesPerRequest: null } }));
    const events = new QueueEvents("work", { ...options[0], lastEventId: "0" });
    const queues = options.map((each) => new Queue("work", { ...each, streams: { events: { maxLen: 1000 } } }));
    let runs = 0;
    const work = async (job) => {
      runs++;
      if (job.name === "flaky" && !job.attemptsMade) throw new Error("not yet");
      return job.name === "parent" ? Object.keys(await job.getChildrenValues()).length : job.data.number;
    };
    const workers = options.map((each) => new Worker("work", work, { ...each, concurrency: 2 }));
    const jobs = await together((queue, number) => queue.add("echo", { number }, { priority: number }), queues, 20);
    jobs.push(await queues[1].add("flaky", { number: 100 }, { attempts: 2, delay: 200 }));
    const flows = new FlowProducer(options[2]);
    const children = [1, 2].map((number) => ({ name: "echo", queueName: "work", data: { number } }));
    jobs.push((await flows.add({ name: "parent", queueName: "work", children })).job);
    const results = await Promise.all(jobs.map((job) => job.waitUntilFinished(events)));
    const counts = await queues[2].getJobCounts("completed", "failed", "active");
    await Promise.all([...workers, ...queues, events, flows].map((each) => each.close()));
    return { runs, sum: results.reduce((sum, each) => sum + each), counts };
  },

  // All jobs are due before a worker runs. The first one that looks moves them, a thousand in each script.
  async bull() {
    const Queue = require("bull");
    const [jobs, errors] = [20_000, []];
    const queues = urls.map((url) => new Queue("due", url).on("error", (error) => errors.push(error.message)));
    await queues[0].add({}, { delay: 1 });
    const { client } = queues[0]; // copies of that job are made in a tenth of the time
    const [first, score] = [await client.hgetall("bull:due:1"), await client.zscore("bull:due:delayed", 1)];
    for (let next = 2; next <= jobs; next += 500) {
      const [ids, copies] = [Array.from({ length: Math.min(500, jobs + 1 - next) }, (_, at) => next + at), client.multi()];
      for (const id of ids) copies.hset(`bull:due:${id}`, first);
      await copies.zadd("bull:due:delayed", ...ids.flatMap((id) => [score, id])).exec();
    }
    let worked = 0;
    const held = new Promise(() => {}); // each worker keeps its first job
    for (const queue of queues) queue.process(() => (worked++, held));
    while (!errors.length && (worked < queues.length || (await queues[1].getDelayedCount()))) await sleep(200);
    const { waiting, active, delayed } = await queues[2].getJobCounts();
    const workers = await Promise.all(queues.map(async (queue) => (await queue.getWorkers()).length));
    await Promise.all(queues.map((queue) => queue.close(true)));
    return { waiting, active, delayed, workers, errors };
  },

  async "connect-redis"(clients) {
    const { RedisStore } = require("connect-redis");
    const stores = clients.map((client) => new RedisStore({ client }));
    const wander = async (_, number) => {
      for (const store of stores) {
        const session = (await store.get(`user${number}`, (_, found) => found)) ?? { cookie: {}, visits: 0 };
        await store.set(`user${number}`, { ...session, visits: session.visits + 1 });
      }
    };
    await together(wander, stores, 2);
    await stores[1].destroy("user0");
    return { visits: (await stores[2].all((_, all) => all)).map((session) => session.visits) };
  },

  async "rate-limit-redis"(clients) {
    const { RedisStore } = require("rate-limit-redis");
    const stores = clients.map((client) => new RedisStore({ sendCommand: (...line) => client.call(...line) }));
    for (const store of stores) store.init({ windowMs: 600_000 });
    const hits = await together(async (store) => (await store.increment("ada")).totalHits, stores, 10);
    return { distinct: new Set(hits).size, total: (await stores[1].get("ada")).totalHits };
  },

  async redlock(clients) {
    const { default: Redlock } = require("redlock");
    let total = 0;
    const add = async (redlock) => {
      const lock = await (await redlock.acquire(["redlock"], 60_000)).extend(60_000);
      const before = total;
      await sleep(2);
      total = before + 1;
      await lock.release();
    };
    await together(add, clients.map((client) => new Redlock([client], { retryCount: -1, retryDelay: 20 })), 5);
    return { "under a lock": total };
  },
};

const [library, ...urls] = process.argv.slice(2);
const clients = [...urls, ...urls].map((url) => new Redis(url));
scenarios[library](clients).then((result) => {
  console.log(JSON.stringify(result));
  for (const client of clients) client.disconnect();
});
