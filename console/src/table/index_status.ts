// The secondary indexes of a table, with their definitions.
import type { IndexStatusRow } from '../reql/rows';
import { type Term, r } from '../reql/terms';
import { fetchViewed } from '../state/session';

export type IndexStatus = Omit<IndexStatusRow, 'function'>;

export const loadIndexes = (db: string, table: string, signal: AbortSignal): Promise<IndexStatus[]> =>
  fetchViewed(
    r
      .db(db)
      .table(table)
      .indexStatus()
      .map((one: Term) => one.without('function')),
    {},
    signal,
  );

/** Extracts the field, such as a.b, or the function from the server's description of an index. */
export function definitionOf({ query }: IndexStatus): string {
  const written = query.replace(/^indexCreate\('.*?', /, '').replace(/(, \{[\w\s:,]*\})?\)$/, '');
  const [, name, body] = /^function\((\w+)\) \{ return ([^]*); \}$/.exec(written) ?? [];
  if (name === undefined || body === undefined) return written;
  const text = body.replace(new RegExp(`\\b${name}\\b|\\br\\.row\\b`, 'g'), 'row');
  const isField = /^row(\s*(\.getField)?\("[^"\\]+"\))+$/.test(text);
  return isField ? [...text.matchAll(/"([^"]+)"/g)].map(([, field]) => field).join('.') : `row => ${text}`;
}
