// Runs the reference texts of integration/kit/random_scripts.py with the official driver.
// Reads {port, rows, scripts} from standard input, and prints [outcome, rows] for each.
const r = require('rethinkdb');

const { port, rows, scripts } = JSON.parse(require('fs').readFileSync(0, 'utf8'));
const AsyncFunction = (async () => {}).constructor;
const t = r.table('t');

function checked(result) {
  if (result.errors) throw Object.assign(new Error(result.first_error), { isFailedWrite: true });
}

async function run(script, conn) {
  await r.expr([t.delete(), t.insert(rows)]).run(conn);
  const outcome = await new Promise((resolve, reject) => {
    const refused = () => new Promise(() => resolve('refused')); // never returns, so no `catch` or `finally` runs
    new AsyncFunction('r', 't', 'conn', 'checked', 'refused', `'use strict';${script}`)(r, t, conn, checked, refused).then(
      () => resolve('done'),
      error => (error.isFailedWrite ? resolve('failed') : reject(error)),
    );
  });
  return [outcome, await t.orderBy('id').run(conn)];
}

r.connect({ host: '127.0.0.1', port }).then(async conn => {
  try {
    for (const script of scripts) console.log(JSON.stringify(await run(script, conn)));
  } finally {
    await conn.close();
  }
});
