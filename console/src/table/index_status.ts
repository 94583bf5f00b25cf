// The secondary indexes of a table, with their definitions.
import { type Term, r } from '../reql/terms';
import { fetchViewed } from '../state/session';

export interface IndexStatus {
  index: string;
  ready: boolean;
  progress?: number;
  multi: boolean;
  geo: boolean;
  unique?: boolean;
  query: string;
  outdated: boolean;
}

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

/** Extracts the field or function from the server's description of an index. */
export function definitionOf({ query }: IndexStatus): string {
  const written = query.replace(/^indexCreate\('.*?', /, '').replace(/(, \{[\w\s:,]*\})?\)$/, '');
  const [, name, body] = /^function\((\w+)\) \{ return ([^]*); \}$/.exec(written) ?? [];
  if (name === undefined || body === undefined) return written;
  const [, field] = new RegExp(`^(?:${name}|r\\.row)(?:\\.getField)?\\("([^"]+)"\\)$`).exec(body) ?? [];
  return field ?? (body.includes('r.row') ? body : `${name} => ${body}`.replace(new RegExp(`\\b${name}\\b`, 'g'), 'row'));
}
