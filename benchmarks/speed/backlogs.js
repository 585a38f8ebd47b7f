// Adds jobs to a BullMQ queue, or runs some and prints the seconds that this took.
// Arguments: node_modules, port, "add" or "run", and the number of jobs.
const [folder, port, action, jobs] = process.argv.slice(2);
const load = require("module").createRequire(require("path").resolve(folder) + "/");
const { Queue, Worker } = load("bullmq");
const connection = { host: "127.0.0.1", port: +port, maxRetriesPerRequest: null };
const ADDED_AT_ONCE = 100;

async function add() {
  const queue = new Queue("backlog", { connection });
  for (let left = +jobs; left > 0; left -= ADDED_AT_ONCE) {
    await queue.addBulk(Array.from({ length: Math.min(left, ADDED_AT_ONCE) }, () => ({ name: "do", data: {} })));
  }
}

async function run() {
  const worker = new Worker("backlog", async () => {}, { connection, concurrency: 20, autorun: false });
  await worker.waitUntilReady();
  const began = process.hrtime.bigint();
  await new Promise((resolve, reject) => {
    let left = +jobs;
    worker.on("completed", () => --left || resolve());
    worker.on("error", reject);
    worker.run();
  });
  console.log(Number(process.hrtime.bigint() - began) / 1e9);
  await worker.close();
}

({ add, run })[action]().then(() => process.exit(0));
