// A dry run of a script, without the server. It finds mistakes before the first query, as far as no result is needed.
import type { Term } from '../../reql/terms';
import { Context, type Query } from './context';
import type { ParsedScript } from './parse';
import { type Positions, type SourceError, Thrown, errorAt } from './source';
import { runProgram } from './statements';

const MAX_QUERIES = 10_000;

export interface Plan {
  queries: Query[];
  /** Why these may not be all queries of the script, which therefore cannot be one transaction. */
  obstacle?: SourceError;
}

/** Throws SourceError. */
export function planScript(
  script: ParsedScript,
  r: Term,
  positions: Positions,
  log: Context['log'] = () => undefined,
): Plan {
  const queries: Query[] = [];
  try {
    for (const request of runProgram(new Context(script, r, positions, log))) {
      const query = request as Query; // there is no changefeed before a result is used
      const reason = query.isUsed
        ? 'With Atomic, the text is one query, so JavaScript cannot use a result. Use r.branch(…) or .do(…).'
        : queries.push(query) > MAX_QUERIES && 'There are too many queries for one transaction.';
      if (reason) return { queries, obstacle: errorAt(query.node, reason) };
    }
  } catch (error) {
    if (!(error instanceof Thrown)) throw error;
    return { queries, obstacle: error };
  }
  return { queries };
}
