// Many ioredis clients with default settings, which all lose their node at once. The arguments are
// their number and that node's port. They keep retrying there until the standard input has the port
// of the next leader, as if a load balancer had moved them.
import { text } from "node:stream/consumers";
import { Redis } from "ioredis";

const [count, port] = process.argv.slice(2).map(Number);
const clients = Array.from({ length: count }, () => new Redis(port, "127.0.0.1"));
const allReady = () =>
  Promise.all(clients.map((client) => new Promise((done) => client.once("ready", done))));
for (const client of clients) client.on("error", () => {}); // each one retries by itself

await allReady();
console.log("connected");
const nextPort = Number(await text(process.stdin));
for (const client of clients) client.options.port = nextPort;
await allReady();
await Promise.all(clients.map((client, number) => client.sadd("reconnected", number)));
for (const client of clients) client.disconnect();
