// Only compiled: the uses of deploy/rewinddb.d.ts that the manual does not show, and mistakes that it must still reject.
import { r, type Connection, type RDatum } from 'rethinkdb-ts';

declare const conn: Connection;
const table = r.table<{ id: number; email: string }>('people');

const count: number = await table.count().run(conn, { readMode: 'atomic', db: 'shop' });
await table.count().run({ readMode: 'atomic' });
await table.count().run(conn, { readMode: 'outdated', at: new Date() });
await table.getCursor(conn, { at: r.now().sub(count), view: 'id' });
await table.indexCreate('email', (row: RDatum) => row('email').downcase(), { unique: true, multi: false }).run(conn);
await table.indexCreate('email', r.row('email')).run(conn);
await table.config().update({ expiry: null, unique_indexes: ['email'] }).run(conn);
await table.grant('support', { read: true, history: false }).run(conn);
await r.db('shop').grant('support', { history: null }).run(conn);
await r.grant('support', { history: false }).run(conn);
(await table.config().run(conn)).lost_constraints?.length;
(await table.indexDrop('email').run(conn)).warnings?.length;
(await table.info().run(conn)).expiry?.index.length;
const isUnique: boolean | undefined = (await table.indexStatus().run(conn))[0].unique;
await table.get(1).changes({ includePositions: isUnique }).run(conn);
(await (await table.limit(5).changes({ live: true }).run(conn)).next()).new_val?.map(row => row.email);
(await (await table.get(1).changes({ live: true }).run(conn)).next()).new_val?.email.length;

// @ts-expect-error
await table.count().run(conn, { atomic: 'yes' });
// @ts-expect-error
await table.count().run(conn, { readMode: 'serializable' });
// @ts-expect-error: it is only a run option
r.table('people', { readMode: 'atomic' });
// @ts-expect-error
table.changes({ resumeAfter: 1 });
// @ts-expect-error: only a live query can follow a number
table.count().changes();
// @ts-expect-error
table.indexCreate('email', { uniqe: true });

const event = await (await r.db('shop').changes({ includeInitial: true }).run(conn)).next();
if (event.type === 'commit') r.db('shop').changes({ resumeAfter: event.position });
// @ts-expect-error: only a commit has a position
event.position;
// @ts-expect-error
r.db('shop').changes({ squash: true });
