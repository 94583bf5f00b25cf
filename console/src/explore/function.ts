// Parses the function of an index or a write hook.
import type { Term } from '../reql/terms';
import { language } from './language';
import { parseScript } from './script/parse';
import { planScript } from './script/plan';
import { Positions, SourceError } from './script/source';
import { isFunction } from './script/trees';

/** Parses text such as `row => row('name').downcase()`. Throws SourceError if the error has a position. */
export async function functionOf(text: string): Promise<Term> {
  const { r } = await language();
  try {
    const { queries } = planScript(parseScript(`(${text.trimEnd().replace(/;$/, '')}\n)`), r, new Positions());
    if (queries.length !== 1 || !isFunction(queries[0]!.term.raw)) throw new Error('Write one function.');
    return queries[0]!.term;
  } catch (error) {
    // Correct the position for the added parenthesis.
    throw error instanceof SourceError
      ? new SourceError(error.message, Math.max(error.from - 1, 0), error.to - 1)
      : error;
  }
}
