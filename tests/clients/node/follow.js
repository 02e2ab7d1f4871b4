// ioredis or node-redis in cluster mode, with default settings: node follow.js LIBRARY PORT.
// tests/cluster/cluster_clients.py describes the requests on stdin.
const { once } = require("node:events");
const readline = require("node:readline");

const [library, port] = process.argv.slice(2);
const PATIENCE_MS = 5000;
const TICK_MS = 100;

async function ioredis() {
  const client = new (require("ioredis").Cluster)([{ host: "127.0.0.1", port }]);
  await once(client, "ready");
  return [client, async () => client.nodes("master"), (node) => node.scanStream(), (node) => node.dbsize()];
}

async function nodeRedis() {
  const client = require("redis").createCluster({ rootNodes: [{ url: `redis://127.0.0.1:${port}` }] });
  await client.on("error", console.error).connect();
  const primaries = () => Promise.all(client.masters.map((node) => client.nodeClient(node)));
  return [client, primaries, (node) => node.scanIterator(), (node) => node.dbSize()];
}

// The library may still repeat a SET of a request that has failed. A later SET of that key must not overtake it.
const lastSets = new Map();

function setInOrder(client, key, value) {
  const set = Promise.allSettled([lastSets.get(key)]).then(() => client.set(key, value));
  lastSets.set(key, set);
  return set;
}

// Several requests at a time, as in a web server.
async function use(client, value, keys) {
  const work = async () => {
    for (let key; (key = keys.pop()); ) {
      await setInOrder(client, key, value);
      const found = await client.get(key);
      if (found !== value) return `wrong ${key}=${found} after ${value}`;
    }
  };
  return (await Promise.all([work(), work(), work(), work()])).find(Boolean) ?? "ok";
}

async function list(request, primaries, pagesOf, sizeOf) {
  const keys = [];
  let size = 0;
  for (const node of await primaries()) {
    if (request === "dbsize") size += await sizeOf(node);
    else if (request === "keys") keys.push(...(await node.keys("*")));
    else for await (const page of pagesOf(node)) keys.push(...page);
  }
  return request === "dbsize" ? `${size}` : keys.join(" ");
}

// node-redis has no timeout of its own. This one counts ticks, so that it leaves out the time in which the program computes:
// on a busy machine, ioredis takes seconds to read a map with thousands of ranges.
async function late() {
  for (let waited = 0; waited < PATIENCE_MS; waited += TICK_MS) await new Promise((resolve) => setTimeout(resolve, TICK_MS));
  return "error no answer";
}

(async () => {
  const [client, ...listing] = await (library === "ioredis" ? ioredis() : nodeRedis());
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [request, value, ...keys] = line.split(" ");
    const reply = request === "use" ? use(client, value, keys) : list(request, ...listing);
    console.log(await Promise.race([reply, late()]).catch((error) => `error ${error}`));
    keys.length = 0; // ends the workers that are left
  }
  process.exit(0);
})();
