// Runs a script against the server. docs/console.md states the rules.
//
// The text is interpreted, because the Content Security Policy forbids `eval`, and because JavaScript itself cannot
// refuse an operator on a term.
import { count, decodePseudoType, isTime, msOf } from '../../format';
import { type Connection, QueryError, type QueryResponse } from '../../reql/connection';
import { type Raw, type Term, isPlain, isWrite, writes } from '../../reql/terms';
import { Confirmation, type CountedWrite } from './confirmation';
import { Context, Pending, type Query, type Steps } from './context';
import { parseScript } from './parse';
import { planScript } from './plan';
import { Positions, SourceError, Thrown, errorAt } from './source';
import { runProgram } from './statements';
import { raiseHiddenFailures, sequence, subterms, sweepingWrites, writesRows } from './trees';
import { countWritten } from './writes';

const MAX_ROWS = 100_000; // of a result that the script uses

export interface Host {
  connection: Connection;
  database: string;
  /** The page's run options. With `atomic`, the whole script is one transaction. */
  options: Record<string, Raw>;
  signal: AbortSignal;
  /** A request is under way. label: such as "query 2 of 3"; empty if the script has one query. */
  onRequest: (token: number, label: string) => void;
  log: (...values: unknown[]) => void;
  /** Resolves to whether drops and writes to whole tables may run. */
  confirm: (writes: CountedWrite[]) => Promise<boolean>;
}

/** The rows that a script has written. */
export interface Written {
  /** The `query_label` of its writes. Null if the script has labels of its own, which other writes may share. */
  label: string | null;
  rows: number;
  /** The queries that may have written further rows, because they have no result yet or one without counts. */
  uncounted: number;
  /** The queries that may have dropped a table or database. */
  drops: number;
}

/** Converts a result as the drivers do. */
function native(value: unknown): unknown {
  if (isTime(value)) return new Date(Math.round(msOf(value)));
  if (Array.isArray(value)) return value.map(native);
  if (!isPlain(value)) return value;
  if (value.$reql_type$ === 'GROUPED_DATA') return native(decodePseudoType(value));
  return Object.fromEntries(Object.entries(value).map(([name, item]) => [name, native(item)]));
}

const randomHex = (): string => crypto.getRandomValues(new Uint32Array(1))[0]!.toString(16).padStart(8, '0');

const pending = (work: () => Promise<unknown>): Pending =>
  new Pending(function* () {
    return yield work;
  }, true);

export class Execution {
  /** The latest query, if it has a response. After a successful run, its stream is still open. */
  last: { raw: Raw; response: QueryResponse; tookMs: number } | undefined;
  readonly written: Written = { label: `explore ${randomHex()}`, rows: 0, uncounted: 0, drops: 0 };
  /** Whether it has sent any query that writes, if only to the catalog. */
  hasWritten = false;
  readonly #confirmation: Confirmation;
  readonly #positions = new Positions();
  readonly #feeds = new Set<number>();
  #started = 0;
  #planned = 0; // 0 if the number of queries is unknown

  constructor(readonly host: Host) {
    this.#confirmation = new Confirmation(host.connection, host.database, host.options.db, host.confirm);
  }

  /** Throws SourceError if the script fails or is refused. */
  async run(text: string, r: Term): Promise<void> {
    const script = parseScript(text);
    const { queries, obstacle } = planScript(
      script,
      r,
      this.#positions,
      this.host.options.atomic ? this.host.log : undefined,
    );
    for (const query of queries) this.#optionsOf(query);
    if (!this.host.options.atomic)
      await this.#confirm(
        queries.map(query => query.term.raw),
        script.program,
      );
    try {
      if (!this.host.options.atomic) {
        this.#planned = obstacle ? 0 : queries.length;
        await this.#drive(runProgram(new Context(script, r, this.#positions, this.host.log)));
      } else if (obstacle) throw obstacle;
      else if (queries.length) {
        this.#planned = 1;
        const [first] = queries as [Query];
        const other = queries.find(query => JSON.stringify(query.options) !== JSON.stringify(first.options));
        if (other) throw errorAt(other.node, 'With Atomic, all queries must have the same run options.');
        await this.#send({ ...first, node: script.program }, sequence(queries.map(query => query.term.raw)));
      }
    } catch (error) {
      if (this.last?.response.isPartial) this.#closeLast();
      if (error instanceof SourceError && this.#started && this.#label) {
        const isOfQuery = error instanceof Thrown && error.isOfQuery;
        error.message = `${isOfQuery ? this.#label.replace('q', 'Q') : `After ${this.#label}`}: ${error.message}`;
      }
      throw error;
    } finally {
      for (const token of this.#feeds) this.host.connection.stop(token);
    }
  }

  get #label(): string {
    if (this.#planned < this.#started) return `query ${count(this.#started)}`;
    return this.#planned > 1 ? `query ${count(this.#started)} of ${count(this.#planned)}` : '';
  }

  async #drive(steps: Steps<void>): Promise<void> {
    for (let step = steps.next(); !step.done;) {
      step = await (typeof step.value === 'function' ? step.value() : this.#send(step.value)).then(
        result => steps.next(result),
        error => steps.throw(error),
      );
    }
  }

  #optionsOf({ options, node }: Query): Record<string, Raw> {
    for (const [name, value] of Object.entries(this.host.options))
      if (name in options && options[name] !== value)
        throw errorAt(node, `The run option \`${name}\` contradicts the setting below the editor.`);
    return { ...options, ...this.host.options };
  }

  /** A script that reads the past cannot write. */
  async #confirm(queries: Raw[], node: Query['node']): Promise<void> {
    if (this.host.options.at === undefined && !(await this.#confirmation.allows(queries)))
      throw errorAt(node, this.#started ? 'Cancelled before this query.' : 'Cancelled. Nothing was run.');
    this.host.signal.throwIfAborted();
  }

  async #send(query: Query, written = query.term.raw): Promise<unknown> {
    const { connection, signal, onRequest } = this.host;
    signal.throwIfAborted();
    const options = this.#optionsOf(query);
    const raw = options.atomic ? written : raiseHiddenFailures(written);
    await this.#confirm([written], query.node);
    const isUndoable = writesRows(written);
    const mayDrop = sweepingWrites(written, this.host.database).some(write => write.verb === 'drop');
    if (isUndoable || mayDrop) {
      if ('query_label' in options) this.written.label = null;
      else if (this.written.label !== null) options.query_label = this.written.label;
      this.written.uncounted += Number(isUndoable);
      this.written.drops += Number(mayDrop);
    }
    this.#closeLast();
    this.#started += 1;
    this.hasWritten ||= writes(written);
    const began = performance.now();
    try {
      const response = await connection.start({ raw }, options, { onToken: token => onRequest(token, this.#label) });
      const rows = isUndoable && !response.isPartial ? countWritten(written, response.items) : undefined;
      if (rows !== undefined) {
        this.written.rows += rows;
        this.written.uncounted -= 1;
      }
      const isFeedOfScript = query.isUsed && response.isFeed;
      if (isFeedOfScript) this.#feeds.add(response.token);
      else this.last = { raw, response, tookMs: performance.now() - began };
      signal.throwIfAborted();
      if (isFeedOfScript) return this.#feed(response);
      if (!query.isUsed) return response.items;
      while (response.isPartial && response.items.length <= MAX_ROWS) await this.#readBatch(response);
      if (response.items.length > MAX_ROWS)
        throw errorAt(query.node, `A script can use up to ${count(MAX_ROWS)} rows of a result. Add .limit(…).`);
      return native(response.isValue ? response.items[0] : response.items);
    } catch (error) {
      signal.throwIfAborted();
      if (!(error instanceof QueryError)) throw error;
      const hasNoEffect = options.atomic || options.at || error.isCompileError || error.outcome?.written === false;
      const wasRefused = error.isRefusal && subterms(written).filter(isWrite).length === 1;
      if (isUndoable && (hasNoEffect || wasRefused)) this.written.uncounted -= 1;
      if (mayDrop && hasNoEffect) this.written.drops -= 1;
      this.#closeLast();
      const [from, to] = this.#positions.locate(raw, error.path) ?? [query.node.start!, query.node.end!];
      throw Thrown.ofQuery(error.message, from, to);
    }
  }

  async #readBatch(response: QueryResponse): Promise<void> {
    const batch = await this.host.connection.next(response.token);
    this.host.signal.throwIfAborted();
    for (const item of batch.items) response.items.push(item);
    response.isPartial = batch.isPartial;
  }

  #feed(response: QueryResponse): object {
    const next = async (): Promise<unknown> => {
      this.host.onRequest(response.token, this.#label);
      while (!response.items.length && response.isPartial) await this.#readBatch(response);
      if (!response.items.length) throw new Error('The changefeed has ended.');
      return native(response.items.shift());
    };
    const close = async (): Promise<void> => {
      response.isPartial = false;
      if (this.#feeds.delete(response.token)) this.host.connection.stop(response.token);
    };
    return { next: () => pending(next), close: () => pending(close) };
  }

  #closeLast(): void {
    if (this.last?.response.isPartial) this.host.connection.stop(this.last.response.token);
    this.last = undefined;
  }
}
