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

  async "bee-queue"() {
    const Queue = require("bee-queue");
    const queues = urls.map((url) => new Queue("bees", { redis: { url } }));
    await Promise.all(queues.map((queue) => queue.ready()));
    let runs = 0;
    const add = async (queue, number) => {
      const job = queue.createJob({ number });
      const done = new Promise((resolve) => job.on("succeeded", resolve));
      await job.save();
      return { done };
    };
    const jobs = await together(add, queues, 20);
    for (const queue of queues) queue.process(2, async (job) => (runs++, job.data.number));
    const results = await Promise.all(jobs.map((job) => job.done));
    const health = await queues[1].checkHealth();
    await Promise.all(queues.map((queue) => queue.close()));
    return { runs, sum: results.reduce((sum, each) => sum + each), health };
  },

  async bottleneck(clients) {
    const Bottleneck = require("bottleneck");
    const connections = clients.slice(0, 3).map((client) => new Bottleneck.IORedisConnection({ client }));
    const limiters = connections.map((connection) => new Bottleneck({ id: "calls", maxConcurrent: 1, connection }));
    let total = 0;
    await together((limiter) => limiter.schedule(async () => (total = await sleep(2, total + 1))), limiters, 10);
    for (const each of [...limiters, ...connections]) await each.disconnect();
    return { "one at a time": total };
  },

  async "rate-limiter-flexible"(clients) {
    const { RateLimiterRedis } = require("rate-limiter-flexible");
    const limiters = clients.map((storeClient) => new RateLimiterRedis({ storeClient, points: 10, duration: 600 }));
    const refused = (answer) => (answer instanceof Error ? Promise.reject(answer) : false);
    const admitted = await together((limiter) => limiter.consume("ada").then(Boolean, refused), limiters, 10);
    return { admitted: admitted.filter(Boolean).length, total: (await limiters[1].get("ada")).consumedPoints };
  },

  async "redis-semaphore"(clients) {
    const { Mutex, Semaphore } = require("redis-semaphore");
    const options = { acquireTimeout: 60_000, lockTimeout: 60_000 };
    let total = 0;
    const add = async (client) => {
      const mutex = new Mutex(client, "mutex", options);
      await mutex.acquire();
      total = await sleep(2, total + 1);
      await mutex.release();
    };
    await together(add, clients, 5);
    const once = { ...options, refreshInterval: 0, acquireAttemptsLimit: 1 };
    const take = (client) => new Semaphore(client, "places", 2, once).tryAcquire();
    return { "under a lock": total, places: (await together(take, clients, 2)).filter(Boolean).length };
  },

  // Three servers, each with one browser. All emit, and all hear everything.
  async "socket.io"(clients) {
    const { createAdapter } = require("@socket.io/redis-adapter");
    const { Server } = require("socket.io");
    const { io } = require("socket.io-client");
    const join = async (number) => {
      const site = require("node:http").createServer();
      const server = new Server(site, { adapter: createAdapter(clients[number], clients[number + 3]) });
      await new Promise((resolve) => site.listen(0, "127.0.0.1", resolve));
      const [browser, heard] = [io(`http://127.0.0.1:${site.address().port}`, { transports: ["websocket"] }), new Set()];
      await new Promise((resolve) => browser.on("news", (text) => heard.add(text)).on("connect", resolve));
      return { server, browser, heard };
    };
    const members = await Promise.all([0, 1, 2].map(join));
    while ((await members[0].server.fetchSockets()).length < members.length) await sleep(50);
    let sent = 0;
    await together(({ server }) => server.emit("news", sent++), members, 10);
    while (members.some(({ heard }) => heard.size < sent)) await sleep(50);
    for (const { server, browser } of members) await (browser.close(), server.close());
    await Promise.all(clients.map((client) => client.ping())); // so the adapters have unsubscribed
    return { heard: members.map(({ heard }) => heard.size) };
  },

  // Its client must be node-redis.
  async "connect-redis"() {
    // require() refuses this package, and import() ignores NODE_PATH.
    const { RedisStore } = await import(`${process.env.NODE_PATH}/connect-redis/dist/connect-redis.js`);
    const { createClient } = require("redis");
    const clients = await Promise.all([...urls, ...urls].map((url) => createClient({ url }).connect()));
    const stores = clients.map((client) => new RedisStore({ client }));
    const wander = async (_, number) => {
      for (const store of stores) {
        const session = (await store.get(`user${number}`)) ?? { cookie: {}, visits: 0 };
        await store.set(`user${number}`, { ...session, visits: session.visits + 1 });
      }
    };
    await together(wander, stores, 2);
    await stores[1].destroy("user0");
    const sessions = await stores[2].all();
    await Promise.all(clients.map((client) => client.close()));
    return { visits: sessions.map((session) => session.visits) };
  },

  async "rate-limit-redis"(clients) {
    const { RedisStore } = require("rate-limit-redis");
    const stores = clients.map((client) => new RedisStore({ sendCommand: (...line) => client.call(...line) }));
    for (const store of stores) await store.init({ windowMs: 600_000 });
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
