// Parses the function of an index or a write hook.
import type { Term } from '../reql/terms';
import { interpret } from './interpret';
import { language } from './language';
import { SourceError } from './source';

const FUNC = 69;

/** Parses text such as `row => row('name').downcase()`. Throws SourceError if the error has a position. */
export async function functionOf(text: string): Promise<Term> {
  const { r } = await language();
  try {
    const { queries } = interpret(`(${text.trimEnd().replace(/;$/, '')}\n)`, r);
    const raw = queries[0]?.term.raw;
    if (queries.length !== 1 || !Array.isArray(raw) || raw[0] !== FUNC) throw new Error('Write one function.');
    return queries[0]!.term;
  } catch (error) {
    // Correct the position for the added parenthesis.
    throw error instanceof SourceError
      ? new SourceError(error.message, Math.max(error.from - 1, 0), error.to - 1)
      : error;
  }
}
