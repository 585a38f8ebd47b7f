// The JavaScript counterpart of dead_machine_clients.py. The arguments are a host or `sentinel`,
// and the guide's options.
import { existsSync } from "node:fs";
import { writeFile } from "node:fs/promises";
import { setTimeout } from "node:timers/promises";
import { Queue, Worker } from "bullmq";
import Redis from "ioredis";

const [host, recipe] = process.argv.slice(2);
const options = eval(`(${recipe})`);
const sentinels = [1, 2, 3].map((number) => ({ host: `10.0.0.${number}`, port: 5379 }));
const connection =
  host === "sentinel"
    ? { ...options, sentinels, name: "mymaster", sentinelPassword: options.password }
    : { ...options, host, port: 6379 };

async function repeat(mode, work) {
  for (;;) {
    if (mode === "busy" || existsSync("wake")) await work();
    await setTimeout(500);
  }
}

for (const mode of ["busy", "idle"]) {
  const client = new Redis(connection);
  const queue = new Queue(mode, { connection });
  const worker = new Worker(mode, () => writeFile(`bullmq-${mode}`, ""), { connection });
  for (const each of [client, queue, worker]) each.on("error", console.error);
  repeat(mode, () => client.incr("count").then(() => writeFile(`ioredis-${mode}`, "")));
  repeat(mode, () => queue.add("touch", {}));
}
