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
