// Three applications that go on until their standard input ends: a job queue, a session store and an ORM.
// `node lasting.js queue PORT`. Each keeps count of what it did, and fails if the database says anything else.
'use strict';
const assert = require('assert');
const { setTimeout: pause } = require('timers/promises');

const PAUSE_MS = 5;
const DEADLINE_MS = 60_000;
let isOver = false;
process.stdin.resume();
process.stdin.on('end', () => {
  isOver = true;
});

async function goOn(step) {
  let turn = 0;
  for (; !isOver; turn += 1) {
    await step(turn);
    if (turn === 0) console.log('ready');
    await pause(PAUSE_MS);
  }
  return turn;
}

// rethinkdb-job-queue: each job is done once.
async function queue(port) {
  const Queue = require('rethinkdb-job-queue');
  const jobs = new Queue({ host: '127.0.0.1', port, db: 'jobs', silent: true }, { name: 'mails', concurrency: 3 });
  jobs.on('error', () => undefined); // its changefeed ends with a switch; jobs are found without it
  const done = [];
  await jobs.ready();
  jobs.process((job, next) => {
    done.push(job.number);
    return next(null, 'sent');
  });
  const added = await goOn((number) => jobs.addJob(jobs.createJob({ number })));
  for (const end = Date.now() + DEADLINE_MS; done.length < added && Date.now() < end; ) await pause(PAUSE_MS);
  assert.deepEqual(done.sort((a, b) => a - b), [...Array(added).keys()]);
}

// session-rethinkdb below express-session: what was put into a session is in it.
async function sessions(port) {
  const session = require('express-session');
  const Store = require('session-rethinkdb')(session);
  const r = require('rethinkdbdash')({ host: '127.0.0.1', port, db: 'test', silent: true });
  const store = new Store(r);
  await new Promise((done) => store.once('connect', done));
  await r.table('session').indexWait().run();
  const cookie = { originalMaxAge: 3_600_000 };
  const visits = await goOn(async (turn) => {
    const name = `visitor ${turn % 10}`;
    const before = await store.get(name);
    assert.equal(before === null ? -10 : before.turn, turn - 10 < 0 ? -10 : turn - 10);
    await store.set(name, { cookie, turn });
  });
  assert.equal(await store.length(), Math.min(visits, 10));
}

// thinky: documents with relations, changed and read again.
async function orm(port) {
  const thinky = require('thinky')({ host: '127.0.0.1', port, db: 'library', silent: true });
  const Author = thinky.createModel('Author', { id: Number, name: String });
  const Book = thinky.createModel('Book', { id: Number, title: String, authorId: Number });
  Author.hasMany(Book, 'books', 'id', 'authorId');
  await Promise.all([Author.ready(), Book.ready()]);
  const count = await goOn(async (id) => {
    const author = new Author({ id, name: 'Selma' });
    author.books = [new Book({ id, title: 'Nils' })];
    await author.saveAll({ books: true });
    author.name = `Selma ${id}`;
    await author.save();
    const found = await Author.get(id).getJoin({ books: true }).run();
    assert.deepEqual([found.name, found.books.length], [`Selma ${id}`, 1]);
  });
  assert.equal(await Book.count().execute(), count);
}

const [, , name, port] = process.argv;
({ queue, sessions, orm })[name](Number(port)).then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
