// Asks before a script deletes or changes all rows of a table.
import { type Connection, QueryError } from '../../reql/connection';
import type { Raw } from '../../reql/terms';
import { type WholeTableWrite, wholeTableWrites } from './trees';

const COUNT = 43;
const MIN_ROWS = 10; // smaller tables are usually experiments, where a question after each run would be ignored

/** rows: undefined if the table cannot be counted before the query runs. */
export type CountedWrite = WholeTableWrite & { rows: number | undefined };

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
    const found = queries.flatMap(query => wholeTableWrites(query, this.database));
    const asked = new Map<string, CountedWrite>();
    for (const [key, write] of new Map(found.map(one => [JSON.stringify([one.verb, one.name ?? one.table]), one]))) {
      if (this.#confirmed.has(key)) continue;
      const rows = await this.#count(write);
      if (rows === undefined || rows >= MIN_ROWS) asked.set(key, { ...write, rows });
    }
    if (asked.size && !(await this.ask([...asked.values()]))) return false;
    for (const key of asked.keys()) this.#confirmed.add(key);
    return true;
  }

  async #count({ table, name }: WholeTableWrite): Promise<number | undefined> {
    if (name === undefined) return undefined; // computing the name could write
    try {
      return (await this.connection.start({ raw: [COUNT, [table]] }, { db: this.db })).items[0] as number;
    } catch (error) {
      if (!(error instanceof QueryError)) throw error;
      // The write reports these errors itself, unless the script creates the table first.
      return error.isPermissionError || /^(Table|Database) `.*` does not exist/.test(error.message) ? 0 : undefined;
    }
  }
}
