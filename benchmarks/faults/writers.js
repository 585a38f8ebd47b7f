// The counterpart of writers.py for Node.js clients. Arguments: folder with node_modules, name, ports.
const [folder, name, ...ports] = process.argv.slice(2);
const load = require("module").createRequire(require("path").resolve(folder) + "/");
const nodes = ports.map((port) => ({ host: "127.0.0.1", port: +port }));
const clients = {
  "ioredis Cluster": () => new (load("ioredis").Cluster)(nodes),
  "ioredis Sentinel": () => new (load("ioredis"))({ sentinels: nodes, name: "mymaster" }),
  "node-redis Sentinel": () =>
    load("redis").createSentinel({ name: "mymaster", sentinelRootNodes: nodes }),
};
const sleep = (ms) => new Promise((done) => setTimeout(done, ms));

(async () => {
  const client = clients[name]();
  client.on("error", () => {}); // these errors are reported below, or the client retries
  if (name.startsWith("node-redis")) await client.connect();
  for (let number = 0; ; number++) {
    const began = Date.now() / 1000;
    let error = null;
    try {
      await client.append(`${name}:${Math.floor(number / 100)}`, `${number} `);
    } catch (raised) {
      error = `${raised.name}: ${raised.message}`;
    }
    console.log(JSON.stringify([began, Date.now() / 1000, number, error]));
    await sleep(10);
  }
})();
