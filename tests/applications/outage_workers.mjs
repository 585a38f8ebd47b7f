// `node outage_workers.mjs QUEUE` is a BullMQ worker whose jobs create files. With paths as further
// arguments, it enqueues those jobs instead. The environment variable LETO has the node's URL.
import { writeFile } from "node:fs/promises";
import { setTimeout } from "node:timers/promises";
import { Queue, Worker } from "bullmq";

const [name, ...paths] = process.argv.slice(2);
const { hostname: host, port, password } = new URL(process.env.LETO);
const connection = { host, port: Number(port), password, keepAlive: 5000, connectTimeout: 2000 };

if (paths.length) {
  const queue = new Queue(`{${name}}`, { connection });
  await queue.addBulk(paths.map((data) => ({ name: "create file", data })));
  await queue.close();
} else {
  new Worker(`{${name}}`, (job) => setTimeout(200).then(() => writeFile(job.data, "")), { connection });
}
