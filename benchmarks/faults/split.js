// ioredis and BullMQ under load until SIGTERM. Arguments: node_modules, the kind of client, ports with commas.
// Prints a line of JSON for each request: [id, outcome, seconds]; the outcome is "ok" or the text of an error.
const [folder, kind, ports] = process.argv.slice(2);
const load = require("module").createRequire(require("path").resolve(folder) + "/");
const { Cluster } = load("ioredis");
const LISTS = 64; // as in split.py
let isStopping = false;
process.on("SIGTERM", () => (isStopping = true));

const tell = (...fields) => console.log(JSON.stringify(fields));
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

// The client follows MOVED, and repeats nothing else.
function connect(redisOptions = {}) {
  const nodes = ports.split(",").map((port) => ({ host: "127.0.0.1", port: +port }));
  const cluster = new Cluster(nodes, {
    retryDelayOnFailover: 0,
    retryDelayOnClusterDown: 0,
    redisOptions: { autoResendUnfulfilledCommands: false, ...redisOptions },
  });
  cluster.on("error", () => {}); // the requests that an error concerns fail, too
  return cluster;
}

async function sendUntilStopped(send, failed) {
  for (let number = 0; !isStopping; number++) {
    const [id, began] = [`${kind}-${number}`, performance.now()];
    const outcome = await send(number, id).then(() => "ok", (error) => error.message);
    tell(id, outcome, (performance.now() - began) / 1000);
    if (outcome !== "ok") failed();
    await pause(outcome === "ok" ? 10 : 100);
  }
}

async function push() {
  const cluster = connect();
  await cluster.ping();
  await sendUntilStopped((number, id) => cluster.rpush(`list:${number % LISTS}`, id), () => cluster.refreshSlotsCache());
}

// After a broken connection, a worker reports a finished job again. Without this repeat, BullMQ would run the job again.
// If the first report was done, the second one finds no lock. Only that error is dropped: at a first try, it still counts.
function excuseRepeats(worker) {
  const retry = worker.retryIfFailed.bind(worker);
  worker.retryIfFailed = (send, options) => {
    let tries = 0;
    const once = () => send().catch((error) => {
      if (tries++ === 0 || !error.message.startsWith("Missing lock")) throw error;
    });
    return retry(once, options);
  };
}

// One queue stays in the old shard, and one moves. A line ["done", id] follows each job that the worker has done.
async function work() {
  const { Queue, Worker } = load("bullmq");
  const names = ["{b}", "{a}"];
  const connection = connect({ maxRetriesPerRequest: null });
  const queues = names.map((name) => new Queue(name, { connection }));
  for (const name of names) {
    const options = { connection, lockDuration: 5000, stalledInterval: 2000, runRetryDelay: 100 };
    const worker = new Worker(name, async (job) => tell("done", job.name), options);
    excuseRepeats(worker);
    worker.on("error", (error) => tell("worker", error.message, 0));
  }
  await Promise.all(queues.map((queue) => queue.on("error", () => {}).waitUntilReady()));
  await sendUntilStopped((number, id) => queues[number % 2].add(id, {}), () => connection.refreshSlotsCache());
  for (const queue of queues) {
    while (await queue.getJobCountByTypes("waiting", "active")) await pause(100);
  }
}

(kind === "bullmq" ? work() : push()).then(() => process.stdout.write("", () => process.exit(0)));
