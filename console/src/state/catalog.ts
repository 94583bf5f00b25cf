// The databases and tables that are visible to this user.
import type { TableInfoRow } from '../reql/rows';
import { type Term, r } from '../reql/terms';
import { may, mayConfigure } from './permissions';
import { isAdmin } from './server';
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
  /** Whether this user may create and drop its tables. */
  canConfigure: boolean;
}

type Listed = { name: string; indexes?: string[]; info?: TableInfoRow; rows?: number };

const ifAllowed = <T>(loading: Promise<T>): Promise<T | undefined> =>
  loading.catch((error: Error) => {
    if (!isPermissionError(error)) throw error;
    return undefined;
  });

/** isNow: ignores the viewed time and lists the current tables. */
export async function loadCatalog(isNow: boolean, signal?: AbortSignal): Promise<DatabaseName[]> {
  const fetch = <T>(term: Term): Promise<T> =>
    isNow ? fetchNow<T>(term, browseOptions(), signal) : fetchViewed<T>(term, {}, signal);
  const describe = (db: Term | string, name: Term | string): Term => {
    const table = r.db(db).table(name);
    return r.expr(isNow ? { name, info: table.info(), rows: table.count() } : { name, indexes: table.indexList() });
  };
  const list = <T>(of: (db: Term, table: Term) => Term) =>
    fetch<{ name: string; tables: T[] }[]>(
      r
        .dbList()
        .filter((name: Term) => name.ne('rethinkdb'))
        .map((db: Term) =>
          r.expr({
            name: db,
            tables: r
              .db(db)
              .tableList()
              .map((table: Term) => of(db, table)),
          }),
        ),
    );
  /** Any user may list all names, so each table is tried. At a past time, listing its indexes would need no grant. */
  const ifUsable = async (db: string, name: string): Promise<Listed | undefined> => {
    const table = r.db(db).table(name);
    const found = await ifAllowed(
      fetch<Listed>(isNow ? describe(db, name) : table.info().do(() => describe(db, name))),
    );
    return found ?? (isNow && (await may(table.config(), signal)) ? { name } : undefined);
  };
  const listUsable = async () =>
    Promise.all(
      (await list<string>((_, name) => name)).map(async ({ name: db, tables }) => ({
        name: db,
        tables: (await Promise.all(tables.map(name => ifUsable(db, name)))).filter(one => one !== undefined),
      })),
    );
  const whole = isNow || isAdmin.value ? await ifAllowed(list<Listed>(describe)) : undefined;
  const databases = await Promise.all(
    (whole ?? (await listUsable())).map(async ({ name, tables }) => ({
      name,
      canConfigure: isNow && (await mayConfigure(name, signal)),
      tables: tables.map(({ info, indexes, ...table }) => ({
        ...table,
        ...(info && { id: info.id, primaryKey: info.primary_key }),
        indexes: indexes ?? info?.indexes ?? [],
      })),
    })),
  );
  return databases.filter(db => isAdmin.value || db.tables.length || db.canConfigure);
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
