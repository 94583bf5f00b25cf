// Tracks each write of a script, from its construction to its result.
//
// Invariant: no write is sent while an earlier one is known to be discarded, or has an unhandled failure.
import type { Node } from '@babel/types';
import { plural } from '../../format';
import { type Raw, type Term, isPlain, isTerm, isWrite } from '../../reql/terms';
import { termsIn } from './builtins';
import type { ParsedScript } from './parse';
import { Thrown, errorAt } from './source';
import { ERROR_FIELDS, outermostWrites, subterms } from './trees';

type WriteResult = Record<string, unknown>;

function resultsIn(value: unknown): WriteResult[] {
  if (isPlain(value) && 'errors' in value && 'inserted' in value) return [value];
  return isPlain(value) || Array.isArray(value) ? Object.values(value).flatMap(resultsIn) : [];
}

const failuresIn = (value: unknown): WriteResult[] =>
  resultsIn(value).filter(result => result.errors && 'first_error' in result);

/** The number of rows that a query has written, if its result shows the results of all its writes. */
export function countWritten(query: Raw, result: unknown): number | undefined {
  const results = resultsIn(result);
  if (results.length < outermostWrites(query)) return undefined;
  return results.reduce((sum, one) => sum + Number(one.inserted) + Number(one.replaced) + Number(one.deleted), 0);
}

const describe = (failure: WriteResult): string =>
  `${plural(failure.errors as number, 'write')} failed. The first error: ${failure.first_error}`;

export class WriteTracker {
  /** The writes that no variable holds, with the depth of the statement that has to use them. */
  readonly #loose = new Map<Raw, number>();
  /** The writes in variables that the script never reads. */
  readonly #forgotten = new Set<Raw>();
  readonly #unsent = new Map<Raw, Node>();
  readonly #known = new WeakSet<object>();
  /** The number of each query that has written. */
  readonly #sent = new WeakMap<object, number>();
  /** The writes that come from code which decides itself whether they run. */
  readonly #withheld = new WeakSet<object>();
  readonly #failures = new Map<unknown, Node>();
  #depth = 0;
  /** The number of queries that have written. */
  sent = 0;

  constructor(readonly script: ParsedScript) {}

  /** Registers the result of a call, if it is a new write. */
  add(value: unknown, node: Node): void {
    if (!isTerm(value) || !isWrite(value.raw) || this.#known.has(value.raw as object)) return;
    this.#known.add(value.raw as object);
    this.#unsent.set(value.raw, node);
    this.#loose.set(value.raw, this.#depth);
  }

  /** Records that a variable or, without `name`, an array or an object holds the writes in `value`. */
  store(value: unknown, name?: string): void {
    if (!this.#loose.size) return;
    const isRead = name === undefined || this.script.usedNames.has(name);
    for (const write of termsIn(value).flatMap(term => subterms(term.raw)))
      if (this.#loose.delete(write) && !isRead) this.#forgotten.add(write);
  }

  /** Runs a statement, which has to run or store each write that it builds. */
  *within<Request>(statement: Generator<Request, void>): Generator<Request, void> {
    const depth = ++this.#depth;
    try {
      yield* statement;
    } finally {
      this.#depth -= 1;
    }
    for (const [write, own] of this.#loose) if (own >= depth) this.#refuse(write);
  }

  withhold(value: unknown): void {
    if (isTerm(value) && subterms(value.raw).some(isWrite)) this.#withheld.add(value.raw as object);
  }

  isWithheld(value: unknown): boolean {
    return isTerm(value) && this.#withheld.has(value.raw as object);
  }

  /** Whether a call that began after `sent` queries has dealt with the write that it returns. */
  isHandled(term: Term, sent: number): boolean {
    return this.#withheld.delete(term.raw as object) || (this.#sent.get(term.raw as object) ?? 0) > sent;
  }

  /** Precedes each query. Returns whether it writes. */
  send(query: Raw): boolean {
    const writes = subterms(query).filter(isWrite);
    if (!writes.length) return false;
    this.#checkFailures();
    this.#sent.set(query as object, ++this.sent);
    for (const write of writes) {
      this.#loose.delete(write);
      this.#forgotten.delete(write);
      this.#unsent.delete(write);
    }
    for (const write of this.#forgotten) this.#refuse(write); // as in `const copy = archive.insert(t); t.delete()`
    return true;
  }

  /** Receives the result of a query that writes. Unless the script uses it, a failure is an exception. */
  receive(result: unknown, node: Node, isUsed: boolean): void {
    for (const failure of failuresIn(result)) {
      if (!isUsed) throw Thrown.ofQuery(describe(failure), node.start!, node.end!);
      this.#failures.set(failure, node);
    }
  }

  /** Records that the script has read a property, which may handle a failure. */
  read(object: unknown, name: string): void {
    if (ERROR_FIELDS.includes(name)) this.#failures.delete(object);
  }

  /** Ends the script, which must have sent every write that it has built. */
  finish(): void {
    this.#checkFailures();
    for (const node of this.#unsent.values())
      throw errorAt(
        node,
        `The write in line ${node.loc!.start.line} was built and never sent. Run it, or do not build it.`,
      );
  }

  #checkFailures(): void {
    for (const [failure, node] of this.#failures) throw errorAt(node, describe(failure as WriteResult));
  }

  #refuse(write: Raw): never {
    throw errorAt(this.#unsent.get(write)!, 'This write would not run. Make it a statement of its own, or await it.');
  }
}
