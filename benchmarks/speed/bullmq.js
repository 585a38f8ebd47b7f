// Measures how many jobs per second BullMQ adds and runs. Arguments: node_modules, port, jobs.
const [folder, port, jobs] = process.argv.slice(2);
const load = require("module").createRequire(require("path").resolve(folder) + "/");
const { Queue, Worker } = load("bullmq");
const connection = { host: "127.0.0.1", port: +port, maxRetriesPerRequest: null };
const AT_ONCE = 20; // the number of jobs that are added or run concurrently

async function perSecond(work) {
  const began = process.hrtime.bigint();
  await work();
  return +jobs / (Number(process.hrtime.bigint() - began) / 1e9);
}

(async () => {
  const queue = new Queue(`jobs-${Date.now()}`, { connection });
  await queue.waitUntilReady();
  const added = await perSecond(async () => {
    for (let number = 0; number < +jobs; number += AT_ONCE) {
      await Promise.all(Array.from({ length: AT_ONCE }, (_, of) => queue.add("do", { number: number + of })));
    }
  });
  const done = await perSecond(
    () =>
      new Promise((resolve) => {
        let left = +jobs;
        const worker = new Worker(queue.name, async () => {}, { connection, concurrency: AT_ONCE });
        worker.on("completed", () => --left || resolve());
      }),
  );
  console.log(JSON.stringify({ added, done }));
  process.exit(0);
})();
