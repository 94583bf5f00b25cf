// Sends gets and inserts at a steady rate through a pool until stdin ends, and prints their outcomes as JSON.
// Usage: node pooled_load.js PORT QUERIES_PER_S CA_FILE PASSWORD
const fs = require("node:fs");

const [port, rate, caFile, password] = process.argv.slice(2);
const ssl = { ca: fs.readFileSync(caFile) };
const r = require("rethinkdbdash")({ host: "127.0.0.1", port: +port, password, ssl, buffer: 12, max: 48, silent: true });
const table = r.table("docs");
const outcomes = { sent: 0, errors: [], acknowledged: [], failed: [] };
const running = new Set();

async function send(id) {
  const isWrite = id % 2 === 0;
  try {
    const result = await (isWrite ? table.insert({ id }) : table.get(id - 1)).run();
    if (isWrite && result.errors) throw new Error(result.first_error);
    if (isWrite) outcomes.acknowledged.push(id);
  } catch (error) {
    outcomes.errors.push(error.message.split("\n")[0]);
    if (isWrite) outcomes.failed.push(id);
  }
}

async function main() {
  await table.count().run();
  console.log("ready");
  const timer = setInterval(() => {
    const query = send(outcomes.sent++).then(() => running.delete(query));
    running.add(query);
  }, 1000 / rate);
  await new Promise((resolve) => process.stdin.on("end", resolve).resume());
  clearInterval(timer);
  await Promise.all(running);
  process.stdout.write(JSON.stringify(outcomes), () => process.exit(0));
}

main();
