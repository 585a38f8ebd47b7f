// Adds and runs BullMQ jobs until the input ends, and prints what happened as JSON.
// The argument is the port of any node.
import { Queue, Worker } from "bullmq";

const connection = { port: Number(process.argv[2]), maxRetriesPerRequest: null };
const pause = () => new Promise((resolve) => setTimeout(resolve, 20));
const acknowledged = [];
const executed = new Set();
const errors = [];
const recordError = (error) => errors.push(error.message);

function startWorker(queueName) {
  const options = { connection, lockDuration: 10000, stalledInterval: 1000 };
  new Worker(queueName, async (job) => void executed.add(job.data), options).on("error", recordError);
}

let hasInputEnded = false;
process.stdin.on("end", () => (hasInputEnded = true)).resume();
const queues = ["busy", "waiting"].map((name) => new Queue(name, { connection }).on("error", recordError));
await Promise.all(queues.map((queue) => queue.waitUntilReady()));
startWorker("busy");
console.log("ready");

for (let number = 0; !hasInputEnded; number++, await pause()) {
  const added = queues[number % 2].add("count", number, { removeOnComplete: true });
  await added.then(() => acknowledged.push(number), recordError);
}

// Until now, the jobs of this queue have been the least recently used keys of all.
startWorker("waiting");
const lost = () => acknowledged.filter((number) => !executed.has(number));
for (const deadline = Date.now() + 60000; lost().length && Date.now() < deadline; ) await pause();
console.log(JSON.stringify({ acknowledged: acknowledged.length, lost: lost(), errors }));
process.exit(0);
