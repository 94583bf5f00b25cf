// Runs the scenario with the driver `rethinkdb`, then what only it does: reconnect, noreply, callbacks.
'use strict';
const assert = require('assert');
const r = require('rethinkdb');
const { runScenario } = require('./scenario');

async function main(port) {
  let conn = await r.connect({ host: '127.0.0.1', port });
  const run = (query, options) => query.run(conn, options || {});
  await run(r.dbCreate('official'));
  await run(r.db('official').tableCreate('t'));
  const table = r.db('official').table('t');
  for (let n = 0; n < 100; n += 1) await run(table.insert({ id: n }, { durability: 'soft' }), { noreply: true });
  await conn.noreplyWait();
  assert.equal(await run(table.count()), 100);
  if (conn.ssl) {
    await conn.close(); // `reconnect` would forget TLS and the password
    conn = await r.connect({ host: '127.0.0.1', port });
  } else await conn.reconnect();
  assert.equal(await run(table.count()), 100);
  assert.equal((await conn.server()).proxy, false);
  await new Promise((resolve, reject) => {
    table.get(1).run(conn, (error, row) => (error ? reject(error) : resolve(assert.deepEqual(row, { id: 1 }))));
  });
  await new Promise((resolve, reject) => {
    let seen = 0;
    table.run(conn, (failed, cursor) =>
      cursor.each(
        (error) => (error ? reject(error) : (seen += 1)),
        () => resolve(assert.equal(seen, 100)),
      ),
    );
  });
  for (const password of ['pässwort', 'p€ßwort', 'пароль']) {
    await run(r.db('rethinkdb').table('users').insert({ id: 'js', password }, { conflict: 'replace' }));
    await (await r.connect({ host: '127.0.0.1', port, user: 'js', password })).close();
  }
  await run(r.db('rethinkdb').table('users').get('js').delete());
  await run(r.dbDrop('official'));
  await runScenario({
    r,
    run,
    cursor: run,
    rows: async (query) => {
      const answer = await run(query);
      return Array.isArray(answer) ? answer : answer.toArray();
    },
    first: async (cursor, count) => {
      const read = [];
      while (read.length < count) read.push(await cursor.next());
      await cursor.close();
      return read;
    },
    close: () => conn.close(),
    errorNames: { logic: 'ReqlQueryLogicError', failed: 'ReqlOpFailedError', absent: 'ReqlNonExistenceError' },
  });
}

main(Number(process.argv[2])).catch((error) => {
  console.error(error);
  process.exit(1);
});
