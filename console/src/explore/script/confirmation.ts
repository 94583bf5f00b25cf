// Asks before a script drops a table or database, or deletes or changes all rows of a table.
import { type Connection, QueryError } from '../../reql/connection';
import type { Raw } from '../../reql/terms';
import { type SweepingWrite, sweepingWrites } from './trees';

const COUNT = 43;

/** rows: undefined if the table cannot be counted before the query runs. */
export type CountedWrite = SweepingWrite & { rows: number | undefined };

export class Confirmation {
  readonly #confirmed = new Set<string>();

  constructor(
    readonly connection: Connection,
    readonly database: string,
    readonly db: Raw,
    readonly ask: (writes: CountedWrite[]) => Promise<boolean>,
  ) {}

  /** Whether the queries may run. The user confirms each kind of write to a table once per script. */
  async allows(queries: Raw[]): Promise<boolean> {
    const found = queries.flatMap(query => sweepingWrites(query, this.database));
    const asked = new Map<string, CountedWrite>();
    for (const [key, write] of new Map(found.map(one => [JSON.stringify([one.verb, one.name ?? one.target]), one]))) {
      if (this.#confirmed.has(key)) continue;
      const rows = await this.#count(write);
      if (rows !== 0 || write.verb === 'drop') asked.set(key, { ...write, rows });
    }
    if (asked.size && !(await this.ask([...asked.values()]))) return false;
    for (const key of asked.keys()) this.#confirmed.add(key);
    return true;
  }

  async #count({ kind, target, name }: SweepingWrite): Promise<number | undefined> {
    if (name === undefined || kind === 'database') return undefined; // computing the name could write
    try {
      return (await this.connection.start({ raw: [COUNT, [target]] }, { db: this.db })).items[0] as number;
    } catch (error) {
      if (!(error instanceof QueryError)) throw error;
      // The write reports these errors itself, unless the script creates the table first.
      return error.isPermissionError || /^(Table|Database) `.*` does not exist/.test(error.message) ? 0 : undefined;
    }
  }
}
