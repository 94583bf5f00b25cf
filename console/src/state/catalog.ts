// The databases and tables that are visible to this user.
import type { TableInfoRow } from '../reql/rows';
import { type Term, r } from '../reql/terms';
import { may } from './permissions';
import { browseOptions, fetchViewed, fetchNow, isAdmin } from './session';

export interface TableName {
  name: string;
  id?: string;
  rows?: number;
  indexes: string[];
  /** Not loaded for a past time, where it would require reading each table. See primaryKeyOf. */
  primaryKey?: string;
}
export interface DatabaseName {
  name: string;
  tables: TableName[];
}

type Listed = { name: string; indexes?: string[]; info?: TableInfoRow; rows?: number };

/** at: a recovery target; null is the present. */
export async function loadCatalog(at: string | null, signal?: AbortSignal): Promise<DatabaseName[]> {
  const isNow = at === null;
  const fetch = <T>(term: Term): Promise<T> => fetchNow<T>(term, { ...browseOptions(), ...(!isNow && { at }) }, signal);
  const describe = (db: Term | string, name: Term | string): Term => {
    const table = r.db(db).table(name);
    return r.expr(isNow ? { name, info: table.info(), rows: table.count() } : { name, indexes: table.indexList() });
  };
  const list = <T>(tablesOf: (db: Term) => Term) =>
    fetch<{ name: string; tables: T[] }[]>(
      r
        .dbList()
        .filter((name: Term) => name.ne('rethinkdb'))
        .map((db: Term) => r.expr({ name: db, tables: tablesOf(db) })),
    );
  const listDescribed = (namesOf: (db: Term) => Term) =>
    list<Listed>(db => namesOf(r.db(db)).map((name: Term) => describe(db, name)));
  /** Any user may list all names, but only describe the tables that she may read. */
  const listUsable = async (): Promise<{ name: string; tables: Listed[] }[]> => {
    if (isAdmin.value) return listDescribed(db => db.tableList());
    // `may` knows only the present names.
    if (!isNow) return (await listDescribed(db => db.info()('readable_tables'))).filter(db => db.tables.length);
    const usable = (await list<string>(db => r.db(db).tableList())).flatMap(({ name: db, tables }) => {
      const own = tables.filter(name => may('read', db, name) || may('config', db, name));
      const described = own.map(name => (may('read', db, name) ? describe(db, name) : { name }));
      return own.length || may('config', db) ? { name: db, tables: described } : [];
    });
    return fetch(r.expr(usable));
  };
  return (await listUsable()).map(({ name, tables }) => ({
    name,
    tables: tables.map(({ info, indexes, ...table }) => ({
      ...table,
      ...(info && { id: info.id, primaryKey: info.primary_key }),
      indexes: indexes ?? info?.indexes ?? [],
    })),
  }));
}

/** The names of databases and tables, as "db" and "db.table". */
export const namesIn = (databases: DatabaseName[]): string[] =>
  databases.flatMap(db => [db.name, ...db.tables.map(table => `${db.name}.${table.name}`)]);

/** Table details at the viewed time. not_in_step: set if a replicated table was out of sync then. */
export type TableInfo = Pick<TableInfoRow, 'primary_key' | 'not_in_step'>;

export const infoOf = (db: string, table: string, signal?: AbortSignal): Promise<TableInfo> =>
  fetchViewed<TableInfo>(r.db(db).table(table).info().pluck('primary_key', 'not_in_step'), {}, signal);

/** The name of a table's primary key. */
export const primaryKeyOf = async (db: string, table: string, signal?: AbortSignal): Promise<string> =>
  (await infoOf(db, table, signal)).primary_key;
