// ioredis or node-redis in cluster mode, with default settings: node follow.js LIBRARY PORT.
// tests/cluster/test_following.py describes the requests on stdin.
const readline = require("node:readline");

const [library, port] = process.argv.slice(2);
const PATIENCE_MS = 5000;
const TICK_MS = 100;

async function ioredis() {
  const client = new (require("ioredis").Cluster)([{ host: "127.0.0.1", port }]);
  return [client, () => client.nodes("master").map((node) => node.scanStream())];
}

async function nodeRedis() {
  const client = require("redis").createCluster({ rootNodes: [{ url: `redis://127.0.0.1:${port}` }] });
  await client.on("error", console.error).connect();
  return [client, () => client.masters.map(async (node) => (await client.nodeClient(node)).scanIterator())];
}

// Several requests at a time, as in a web server.
async function use(client, value, keys) {
  const work = async () => {
    for (let key; (key = keys.pop()); ) {
      await client.set(key, value);
      const found = await client.get(key);
      if (found !== value) return `wrong ${key}=${found} after ${value}`;
    }
  };
  return (await Promise.all([work(), work(), work(), work()])).find(Boolean) ?? "ok";
}

async function scan(scans) {
  const keys = [];
  for (const pages of scans()) for await (const page of await pages) keys.push(...page);
  return keys.join(" ");
}

// node-redis has no timeout of its own. This one counts ticks, so that it leaves out the time in which the program computes:
// on a busy machine, ioredis takes seconds to read a map with thousands of ranges.
async function late() {
  for (let waited = 0; waited < PATIENCE_MS; waited += TICK_MS) await new Promise((resolve) => setTimeout(resolve, TICK_MS));
  return "error no answer";
}

(async () => {
  const [client, scans] = await (library === "ioredis" ? ioredis() : nodeRedis());
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [request, value, ...keys] = line.split(" ");
    const reply = request === "use" ? use(client, value, keys) : scan(scans);
    console.log(await Promise.race([reply, late()]).catch((error) => `error ${error}`));
    keys.length = 0; // ends the workers that are left
  }
  process.exit(0);
})();
