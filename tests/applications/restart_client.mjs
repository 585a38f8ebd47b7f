// ioredis adds to a set until its input ends. The argument has its options, as JavaScript. It prints
// a line after the first reply, and finally the number of its commands and their errors, as JSON.
import { Redis } from "ioredis";

const client = new Redis(eval(`(${process.argv[2]})`)).on("error", () => {});
await client.ping();
console.log("connected");

const commands = [];
const errors = [];
const timer = setInterval(() => {
  commands.push(client.sadd("seen", commands.length).catch((error) => errors.push(error.message)));
}, 20);
await new Promise((resolve) => process.stdin.on("end", resolve).resume());
clearInterval(timer);
await Promise.all(commands);
console.log(JSON.stringify({ sent: commands.length, stored: await client.scard("seen"), errors }));
client.disconnect();
