// The change stream of a database, from the official driver.
const assert = require('node:assert/strict');
const r = require('rethinkdb');

async function main(port) {
  const conn = await r.connect({ host: '127.0.0.1', port });
  const read = async (options, count) => {
    const stream = await r.db('test').changes(options).run(conn);
    const events = [];
    while (events.length < count) events.push(await stream.next());
    await stream.close();
    return events;
  };
  await r.tableCreate('t').run(conn);
  const [reset, created, commit] = await read({ includeInitial: true }, 3);
  assert.deepEqual([reset, created], [{ type: 'reset' }, { type: 'create_table', table: 't', primary_key: 'id' }]);
  assert(commit.time instanceof Date);
  await r.table('t').insert({ id: 1 }).run(conn);
  const put = { type: 'put', table: 't', key: 1, new_val: { id: 1 } };
  assert.deepEqual(await read({ resumeAfter: commit.position }, 2), [commit, put]);
  await conn.close();
}

main(Number(process.argv[2])).catch((error) => {
  console.error(error);
  process.exit(1);
});
