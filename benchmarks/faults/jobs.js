// The counterpart of jobs.py for Node.js queues. Arguments: node_modules, application, role, port, log.
const [folder, application, role, port, workerLog] = process.argv.slice(2);
const load = require("module").createRequire(require("path").resolve(folder) + "/");
const { readFileSync } = require("fs");
const say = (what) => console.log(JSON.stringify(what));
const fail = (of) => (error) => say({ error: `${of}: ${error?.message ?? error}` });
const done = async (job) => say({ done: job.data.number });
const databases = { bull: 3, "bee-queue": 4, bullmq: 5 }; // or Bull and BullMQ take each other's jobs
const redis = { host: "127.0.0.1", port: +port, db: databases[application] };
const isWorker = role === "worker";

const applications = {
  bull() {
    const queue = new (load("bull"))("jobs", { redis });
    if (isWorker) queue.process(done);
    return [queue, (number) => queue.add({ number })];
  },
  "bee-queue"() {
    const queue = new (load("bee-queue"))("jobs", { redis, isWorker });
    if (isWorker) queue.process(done);
    return [queue, (number) => queue.createJob({ number }).save()];
  },
  bullmq() {
    const { Queue, Worker } = load("bullmq");
    if (isWorker) return [new Worker("jobs", done, { connection: { ...redis, maxRetriesPerRequest: null } })];
    const queue = new Queue("jobs", { connection: redis });
    return [queue, (number) => queue.add("do", { number })];
  },
};

(async () => {
  const [queue, add] = applications[application]();
  queue.on("error", fail("error"));
  if (isWorker) {
    queue.on("failed", (_job, error) => fail("failed")(error));
    queue.on("stalled", (job) => fail("stalled")(job?.id ?? job));
    return;
  }
  let hasToStop = false;
  process.on("SIGTERM", () => (hasToStop = true));
  for (let number = 0; !hasToStop; ) {
    await new Promise((resolve) => setTimeout(resolve, 250));
    if (number - readFileSync(workerLog, "utf8").split("done").length >= 9) continue;
    number++;
    try {
      await add(number);
      say({ added: number });
    } catch (error) {
      fail("add")(error);
    }
  }
  process.exit(0);
})();
