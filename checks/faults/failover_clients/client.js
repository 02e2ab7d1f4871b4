// ioredis for checks/faults/failover.py, which describes the lines: node client.js TIMEOUT_MS PORT...
const Redis = require("ioredis");

const [timeout, ...ports] = process.argv.slice(2).map(Number);
const redis = new Redis({
  sentinels: ports.map((port) => ({ host: "127.0.0.1", port })),
  name: "ringwise",
  socketTimeout: timeout,
  connectTimeout: timeout,
  sentinelCommandTimeout: timeout,
  failoverDetector: true,
});
redis.on("error", (error) => console.log("note", error.message));

async function main() {
  console.log("node", (await redis.info("server")).match(/process_id:(\d+)/)[1]);
  for (let number = 0; ; number++) {
    try {
      await redis.set(`:1:${number}`, number);
      console.log("ack", number, Date.now() / 1000);
    } catch (error) {
      console.log("error", error.message);
    }
    await new Promise((resolve) => setTimeout(resolve, 10));
  }
}
main();
