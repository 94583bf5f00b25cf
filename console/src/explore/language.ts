// Loads the server's table of ReQL terms for the editor.
import { send } from '../reql/http';
import { type Raw, type Term, type TermRow, makeR } from '../reql/terms';

export interface Language {
  terms: TermRow[];
  r: Term;
}

let loaded: Promise<Language> | undefined;

export const language = (): Promise<Language> =>
  (loaded ??= send('/explorer/terms.json', { isPatient: true })
    .then(response => response.json())
    .then((terms: TermRow[]) => ({ terms, r: makeR(terms) }))
    .catch(error => {
      loaded = undefined;
      throw error;
    }));

const DB = 14,
  TABLE = 15;
const WHOLE = new Set([16, 78, 182, 39, 41, 70, 71, 45, 81]); // get, getAll, between, filter, orderBy, skip, limit, nth, sample

/** The table that a query reads, if it returns whole documents. */
export function tableOf(raw: Raw, database: string): [string, string] | undefined {
  let part = raw as [number, unknown[]];
  while (Array.isArray(part) && WHOLE.has(part[0])) part = part[1][0] as [number, unknown[]];
  if (!Array.isArray(part) || part[0] !== TABLE) return undefined;
  const [first, second] = part[1] as [unknown, unknown];
  if (second === undefined) return [database, String(first)];
  return Array.isArray(first) && first[0] === DB ? [String((first[1] as unknown[])[0]), String(second)] : undefined;
}
