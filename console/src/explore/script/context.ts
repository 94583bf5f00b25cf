// The state of one pass over a script. The interpreter does no I/O: it yields requests, and resumes with their results.
import type { Node } from '@babel/types';
import { count } from '../../format';
import type { Raw, Term } from '../../reql/terms';
import type { ParsedScript } from './parse';
import { type Positions, at, errorAt } from './source';
import { WriteTracker } from './writes';

const MAX_STEPS = 1_000_000; // iterations and calls between two queries, during which the page cannot respond

export interface Query {
  term: Term;
  node: Node;
  options: Record<string, Raw>;
  /** The script needs the whole result. */
  isUsed: boolean;
}

/** A query, or an operation on a changefeed. */
export type Request = Query | (() => Promise<unknown>);
export type Steps<T = unknown> = Generator<Request, T, unknown>;

/** Stands for a promise. A script cannot store one, so its work can begin when it is awaited. */
export class Pending {
  /** isQuery: it runs no code of the script, so its place in the order of events is clear without `await`. */
  constructor(
    readonly settle: (isUsed: boolean) => Steps,
    readonly isQuery = false,
    /** The query, if it has no run options. */
    readonly term?: Term,
  ) {}
}

export class Context {
  readonly writes: WriteTracker;
  #steps = 0;

  constructor(
    readonly script: ParsedScript,
    readonly r: Term,
    readonly positions: Positions,
    readonly log: (...values: unknown[]) => void,
  ) {
    this.writes = new WriteTracker(script);
  }

  countStep(node: Node): void {
    if (++this.#steps > MAX_STEPS)
      throw errorAt(node, `Stopped after ${count(MAX_STEPS)} iterations and calls without a query.`);
  }

  *query(value: unknown, node: Node, isUsed: boolean, options: Record<string, Raw> = {}): Steps {
    const term = at(node, () => this.r.expr(value) as Term);
    const isWrite = this.writes.send(term.raw);
    const result = yield { term, node, options, isUsed };
    this.#steps = 0;
    if (isWrite) this.writes.receive(result, node, isUsed);
    return result;
  }
}
