// The databases and tables that are visible to this user.
import type { TableInfoRow } from '../reql/rows';
import { type Term, r } from '../reql/terms';
import { browseOptions, fetchViewed, fetchNow, isPermissionError } from './session';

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
  /** Whether this user may create and drop its tables. Only the Data page loads it. */
  canConfigure?: boolean;
}

const databases = (of: (db: Term) => Term): Term =>
  r
    .dbList()
    .filter((name: Term) => name.ne('rethinkdb'))
    .map((db: Term) => r.expr({ name: db, tables: of(db) }));

/** isNow: ignores the viewed time and lists the current tables. */
export async function loadCatalog(isNow: boolean, signal?: AbortSignal): Promise<DatabaseName[]> {
  const tables = (db: Term, details: (table: Term) => unknown): Term =>
    r
      .db(db)
      .tableList()
      .map((table: Term) => r.expr({ name: table, ...(details(table) as object) }));
  if (!isNow) {
    const received = await fetchViewed<{ name: string; tables: { name: string; indexes: string[] }[] }[]>(
      databases(db => tables(db, table => ({ indexes: r.db(db).table(table).indexList() }))),
      {},
      signal,
    );
    return received;
  }
  try {
    const received = await fetchNow<{ name: string; tables: { name: string; info: TableInfoRow; rows: number }[] }[]>(
      databases(db =>
        tables(db, table => ({ info: r.db(db).table(table).info(), rows: r.db(db).table(table).count() })),
      ),
      browseOptions(),
      signal,
    );
    return received.map(({ name, tables: found }) => ({
      name,
      tables: found.map(({ name: table, info, rows }) => ({
        name: table,
        id: info.id,
        rows,
        indexes: info.indexes,
        primaryKey: info.primary_key,
      })),
    }));
  } catch (error) {
    if (!isPermissionError(error)) throw error;
    const received = await fetchNow<{ name: string; tables: { name: string }[] }[]>(
      databases(db => tables(db, () => ({}))),
      {},
      signal,
    );
    return received.map(({ name, tables: found }) => ({
      name,
      tables: found.map(one => ({ ...one, indexes: [] })),
    }));
  }
}

/** Table details at the viewed time. not_in_step: set if a replicated table was out of sync then. */
export type TableInfo = Pick<TableInfoRow, 'primary_key' | 'not_in_step'>;

export const infoOf = (db: string, table: string, signal?: AbortSignal): Promise<TableInfo> =>
  fetchViewed<TableInfo>(r.db(db).table(table).info().pluck('primary_key', 'not_in_step'), {}, signal);

/** The name of a table's primary key. */
export const primaryKeyOf = async (db: string, table: string, signal?: AbortSignal): Promise<string> =>
  (await infoOf(db, table, signal)).primary_key;
