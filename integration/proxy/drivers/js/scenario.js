// A scenario of typical driver use, shared by all JavaScript drivers.
//
// It is independent of the driver. An adapter provides { r, run(query, options), rows(query), first(cursor, count),
// feed(query), close() }; the drivers differ in how they run queries and read cursors, not in ReQL.
'use strict';
const assert = require('assert');

const ROWS = 1500; // several batches

async function runScenario(adapter) {
  const { r } = adapter;
  await adapter.run(r.dbCreate('scenario'));
  const table = r.db('scenario').table('items');
  assert.equal((await adapter.run(r.db('scenario').tableCreate('items'))).tables_created, 1);
  await rows(adapter, table);
  await kinds(adapter, table);
  await errors(adapter, table);
  await feeds(adapter, table);
  await together(adapter, table);
  await adapter.run(r.dbDrop('scenario'));
  await adapter.close();
}

async function rows(adapter, table) {
  const { r, run } = adapter;
  const given = Array.from({ length: ROWS }, (_, n) => ({ id: n, group: n % 7, text: 'x'.repeat(n % 300) }));
  assert.equal((await run(table.insert(given))).inserted, ROWS);
  assert.equal((await adapter.rows(table)).length, ROWS);
  assert.equal((await run(table.get(3))).group, 3);
  assert.equal(await run(table.get(-1)), null);
  const done = await run(table.get(3).update({ group: r.row('group').add(100) }, { returnChanges: true }));
  assert.equal(done.changes[0].new_val.group, 103);
  await run(table.get(3).replace({ id: 3, group: 3 }));
  await run(table.indexCreate('group'));
  assert.equal((await run(table.indexWait('group')))[0].ready, true);
  assert.equal((await adapter.rows(table.getAll(3, { index: 'group' }))).length, 214);
  assert.deepEqual(await adapter.rows(table.orderBy({ index: r.desc('id') }).limit(2)('id')), [ROWS - 1, ROWS - 2]);
  assert.equal((await run(table.group('group').count())).reduce((sum, group) => sum + group.reduction, 0), ROWS);
  const left = await adapter.first(await adapter.cursor(table.orderBy({ index: 'id' }), { maxBatchRows: 20 }), 60);
  assert.deepEqual(left.map((row) => row.id), Array.from({ length: 60 }, (_, n) => n));
  const big = 'y'.repeat(3000000);
  await run(table.insert({ id: 'big', text: big }));
  assert.equal(await run(table.get('big')('text')), big);
  await run(table.get('big').delete());
}

async function kinds(adapter, table) {
  const { r, run } = adapter;
  const moment = new Date(Date.UTC(2026, 1, 3, 4, 5, 6, 789));
  const row = { id: 'kinds', time: moment, bytes: Buffer.from([0, 255, 10]), none: null, deep: { list: [1, 2.5, 'three', true] } };
  await run(table.insert(row));
  assert.deepEqual(await run(table.get('kinds')), row);
  const raw = await run(table.get('kinds'), { timeFormat: 'raw', binaryFormat: 'raw' });
  assert.deepEqual(raw.time, { $reql_type$: 'TIME', epoch_time: 1770091506.789, timezone: '+00:00' });
  assert.deepEqual(raw.bytes, { $reql_type$: 'BINARY', data: 'AP8K' });
  assert.deepEqual((await run(r.point(-122.4, 37.8))).coordinates, [-122.4, 37.8]);
  await run(table.get('kinds').delete());
}

async function errors(adapter, table) {
  const { r, run } = adapter;
  const refused = (query, name, words) =>
    assert.rejects(run(query), (error) => {
      assert.equal(error.msg, words);
      assert.equal(error.name, name);
      return true;
    });
  const names = adapter.errorNames;
  await refused(r.expr('a').add(1), names.logic, 'Expected type STRING but found NUMBER.');
  await refused(r.db('scenario').table('none'), names.failed, 'Table `scenario.none` does not exist.');
  await assert.rejects(run(table.get(1)('missing')), (error) => error.name === names.absent);
  assert.match((await run(table.insert({ id: 1 }))).first_error, /^Duplicate primary key `id`:/);
  assert.equal(await run(r.expr(1)), 1);
}

async function feeds(adapter, table) {
  const { r, run } = adapter;
  let cursor = await adapter.cursor(table.filter(r.row.hasFields('n')).changes());
  for (let n = 0; n < 5; n += 1) await run(table.insert({ id: `feed ${n}`, n }));
  await run(table.get('feed 0').delete());
  const changes = await adapter.first(cursor, 6);
  assert.deepEqual(changes.map((change) => change.new_val && change.new_val.n), [0, 1, 2, 3, 4, null]);
  cursor = await adapter.cursor(table.get('feed 1').changes({ includeInitial: true }));
  await run(table.get('feed 1').update({ n: 9 }));
  const states = await adapter.first(cursor, 2);
  assert.deepEqual(states[0], { new_val: { id: 'feed 1', n: 1 } });
  assert.equal(states[1].new_val.n, 9);
}

async function together(adapter, table) {
  const { run } = adapter;
  const answers = await Promise.all(Array.from({ length: 200 }, (_, n) => run(table.get(n)('id'))));
  assert.deepEqual(answers, Array.from({ length: 200 }, (_, n) => n));
}

module.exports = { runScenario };
