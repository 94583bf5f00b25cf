// A ReQL connection over the server's HTTP port, as the logged-in user.
import { openBranch } from '../state/branch';
import { type Patience, Unreachable, send } from './http';
import type { Raw, Term } from './terms';

/** What the server knows about the effect of a failed query. See docs/retries.md. */
interface Outcome {
  written: boolean | null;
  retryable: boolean;
  code?: string;
}

/** An error response. path: the backtrace, which locates the failing subterm. */
export class QueryError extends Error {
  constructor(
    message: string,
    readonly path: (number | string)[] = [],
    readonly code = 0,
    readonly isCompileError = false,
    readonly outcome?: Outcome,
  ) {
    super(message);
  }
  get isPermissionError(): boolean {
    return this.code === PERMISSION;
  }
  get isIndeterminate(): boolean {
    return this.code === OP_INDETERMINATE;
  }
  /** The operation that failed has had no effect. */
  get isRefusal(): boolean {
    return this.code === PERMISSION || this.code === OP_FAILED;
  }
}

export interface QueryResponse {
  token: number;
  items: unknown[];
  isValue: boolean; // one value, not a sequence
  isPartial: boolean; // more batches follow
  isFeed: boolean;
  profile: unknown;
}

const PERMISSION = 6000000,
  OP_FAILED = 4100000,
  OP_INDETERMINATE = 4200000,
  START = 1,
  CONTINUE = 2,
  STOP = 3,
  SERVER_INFO = 5;
const ATOM = 1,
  PARTIAL = 3,
  FIRST_ERROR = 16,
  COMPILE_ERROR = 17;
const FEEDS = new Set([1, 2, 3, 4]); // response notes that indicate a changefeed
const NOT_OPEN = 'This HTTP connection is not open.';
const OPTIONS = { time_format: 'raw', binary_format: 'raw', group_format: 'raw' };

interface Start extends Patience {
  /** Receives the token, with which the query can be stopped before it responds. */
  onToken?: (token: number) => void;
}

/** RethinkDB's message says that its own web interface lacks the option. */
const withOwnAdvice = (message: string): string =>
  message.replace('(not available in the Data Explorer)', '(in Explore, `.run({arrayLimit: …})`)');

export class Connection {
  #token = 0;
  #id: Promise<string> | undefined;

  /** isPatient: the default for its requests. */
  constructor(readonly isPatient = false) {}

  /** Starts a query and returns its first response. options: run options, such as {max_batch_rows: 50}. */
  async start(
    term: Term | { raw: Raw },
    options: Record<string, Raw> = {},
    { onToken, ...patience }: Start = {},
  ): Promise<QueryResponse> {
    const token = (this.#token += 1);
    onToken?.(token);
    const query = JSON.stringify([START, term.raw, { ...OPTIONS, ...options }]);
    try {
      return await this.#request(token, query, patience);
    } catch (error) {
      if (!(error instanceof QueryError) || error.message !== NOT_OPEN) throw error;
      return this.#request(token, query, patience); // the connection expired or the server restarted: retry on a new one
    }
  }

  /** Fetches the next batch. */
  next(token: number, patience?: Patience): Promise<QueryResponse> {
    return this.#request(token, `[${CONTINUE}]`, patience).catch((error: Error) => {
      throw error.message === NOT_OPEN
        ? new QueryError('The server has closed this result. Run the query again.')
        : error;
    });
  }

  /** Keeps the connection and its cursors open. The server closes one that was idle for five minutes. */
  async ping(): Promise<void> {
    await this.#request((this.#token += 1), `[${SERVER_INFO}]`);
  }

  /** Ends a query or a stream. A failure means that it has ended already, or ends with its connection. */
  stop(token: number): void {
    this.#request(token, `[${STOP}]`, { isPatient: true }).catch(() => undefined);
  }

  /** Closes the connection with all of its queries. */
  async close(): Promise<void> {
    const id = await this.#id?.catch(() => undefined);
    this.#id = undefined;
    if (id)
      await send(`/ajax/reql/close-connection?conn_id=${encodeURIComponent(id)}`, { method: 'POST', keepalive: true });
  }

  async #open(isPatient: boolean): Promise<string> {
    try {
      const search = openBranch === null ? '' : `?${new URLSearchParams({ branch: openBranch })}`;
      const response = await send(`/ajax/reql/open-new-connection${search}`, { method: 'POST', isPatient });
      if (search && [403, 404].includes(response.status))
        throw new QueryError((await response.text()).trim(), [], OP_FAILED, false, {
          written: false,
          retryable: false,
        });
      if (!response.ok) throw new Unreachable(`Server error: ${(await response.text()).trim()}`);
      return await response.text();
    } catch (error) {
      this.#id = undefined; // the next query tries again
      throw error;
    }
  }

  async #request(
    token: number,
    query: string,
    { signal, isPatient = this.isPatient }: Patience = {},
  ): Promise<QueryResponse> {
    const opening = (this.#id ??= this.#open(isPatient));
    const id = await opening;
    const text = new TextEncoder().encode(query);
    const body = new Uint8Array(8 + text.length);
    new DataView(body.buffer).setBigUint64(0, BigInt(token), true);
    body.set(text, 8);
    const response = await send(`/ajax/reql/?conn_id=${encodeURIComponent(id)}`, {
      method: 'POST',
      body,
      signal,
      isPatient,
    });
    if (!response.ok) throw new QueryError(`Server error: ${(await response.text()).trim()}`);
    const frame = new Uint8Array(await response.arrayBuffer());
    const {
      t: kind,
      r: items,
      b: path,
      e: code,
      n: notes = [],
      p: profile,
      outcome,
    } = JSON.parse(new TextDecoder().decode(frame.subarray(12)));
    if (kind >= FIRST_ERROR) {
      if (items[0] === NOT_OPEN && this.#id === opening) this.#id = undefined;
      throw new QueryError(withOwnAdvice(items[0]), path, code, kind === COMPILE_ERROR, outcome);
    }
    return {
      token,
      items,
      profile,
      isValue: kind === ATOM,
      isPartial: kind === PARTIAL,
      isFeed: notes.some((note: number) => FEEDS.has(note)),
    };
  }
}
