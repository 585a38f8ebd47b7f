// Node's usual Redis programs, unmodified. The argument has BullMQ's options, as JavaScript. What the
// programs find is printed as JSON.
import { readFileSync } from "node:fs"; // for those options
import { Queue, QueueEvents, Worker } from "bullmq";
import { Redis } from "ioredis";
import { createClient } from "redis";

const options = eval(`(${process.argv[2]})`);
const many = 40;
const pause = () => new Promise((resolve) => setTimeout(resolve, 50));
const found = {};

async function ioredis() {
  const client = new Redis({ ...options.connection, db: 6 });
  for (let i = 0; i < many; i++, await pause()) await client.multi().incr("shop:count").rpush("shop:list", i).exec();
  found.ioredis = [Number(await client.get("shop:count")), await client.llen("shop:list")];
  client.disconnect();
}

async function nodeRedis() {
  const { host, port, username, password, tls } = options.connection;
  const socket = { host, port, tls: true, ...tls };
  const client = await createClient({ socket, username, password, database: 7 }).connect();
  for (let i = 0; i < many; i++, await pause()) await client.multi().incr("shop:count").hSet("shop:hash", `${i}`, i).exec();
  found.nodeRedis = [Number(await client.get("shop:count")), await client.hLen("shop:hash")];
  client.destroy();
}

async function bullmq() {
  const queue = new Queue("jobs", options);
  const events = new QueueEvents("jobs", options);
  await events.waitUntilReady();
  const worker = new Worker("jobs", async (job) => job.data * 2, options);
  const jobs = [];
  for (let i = 0; i < many; i++, await pause()) {
    if (i === many / 2) console.log("halfway");
    jobs.push(await queue.add("double", i, { delay: i % 4 ? 0 : 100 }));
  }
  found.bullmq = await Promise.all(jobs.map((job) => job.waitUntilFinished(events, 30000)));
  await Promise.all([worker.close(), events.close(), queue.close()]);
}

await Promise.all([ioredis(), nodeRedis(), bullmq()]);
console.log(JSON.stringify(found));
process.exit(0);
