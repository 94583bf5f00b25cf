// A ReQL connection over the server's HTTP port, as the logged-in user.
import { openBranch } from '../state/branch';
import type { Raw, Term } from './terms';

/** An error response. path: the backtrace, which locates the failing subterm. */
export class QueryError extends Error {
  constructor(
    message: string,
    readonly path: (number | string)[] = [],
    readonly code = 0,
    readonly isCompileError = false,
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

/** The server cannot be reached or does not accept queries. */
export class Unreachable extends Error {}

/** The session is missing or has expired. */
export class LoggedOut extends Error {}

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
  STOP = 3;
const ATOM = 1,
  PARTIAL = 3,
  FIRST_ERROR = 16,
  COMPILE_ERROR = 17;
const FEEDS = new Set([1, 2, 3, 4]); // response notes that indicate a changefeed
const GATEWAY_ERRORS = new Set([502, 504]); // of a reverse proxy
const NO_RESPONSE = 'The server is not responding.';
const NOT_OPEN = 'This HTTP connection is not open.';
const OPTIONS = { time_format: 'raw', binary_format: 'raw', group_format: 'raw' };

let csrfToken = '';
export const setToken = (token: string): void => {
  csrfToken = token;
};

/** Sends a request with the CSRF token. */
export async function send(path: string, init: RequestInit = {}): Promise<Response> {
  let response: Response;
  try {
    // The URL is relative, because a reverse proxy may serve the console under a path prefix.
    response = await fetch(`.${path}`, { ...init, headers: { 'x-csrf-token': csrfToken } });
  } catch (error) {
    if (init.signal?.aborted) throw error;
    throw new Unreachable(NO_RESPONSE);
  }
  if (response.status === 401) throw new LoggedOut((await response.text()).trim());
  return response;
}

export class Connection {
  #token = 0;
  #id: Promise<string> | undefined;

  /** Starts a query and returns its first response. options: run options, such as {max_batch_rows: 50}. onToken:
   *  receives the token, with which the query can be stopped before it responds. */
  async start(
    term: Term | { raw: Raw },
    options: Record<string, Raw> = {},
    signal?: AbortSignal,
    onToken?: (token: number) => void,
  ): Promise<QueryResponse> {
    const token = (this.#token += 1);
    onToken?.(token);
    const query = JSON.stringify([START, term.raw, { ...OPTIONS, ...options }]);
    try {
      return await this.#request(token, query, signal);
    } catch (error) {
      if (!(error instanceof QueryError) || error.message !== NOT_OPEN) throw error;
      return this.#request(token, query, signal); // the connection expired or the server restarted: retry on a new one
    }
  }

  /** Fetches the next batch. */
  next(token: number, signal?: AbortSignal): Promise<QueryResponse> {
    return this.#request(token, `[${CONTINUE}]`, signal);
  }

  /** Ends a query or a stream. */
  async stop(token: number): Promise<void> {
    await this.#request(token, `[${STOP}]`);
  }

  /** Closes the connection with all of its queries. */
  async close(): Promise<void> {
    const id = await this.#id?.catch(() => undefined);
    this.#id = undefined;
    if (id)
      await send(`/ajax/reql/close-connection?conn_id=${encodeURIComponent(id)}`, { method: 'POST', keepalive: true });
  }

  async #open(): Promise<string> {
    try {
      const search = openBranch === null ? '' : `?${new URLSearchParams({ branch: openBranch })}`;
      const response = await send(`/ajax/reql/open-new-connection${search}`, { method: 'POST' });
      if (search && [403, 404].includes(response.status)) throw new QueryError((await response.text()).trim());
      if (!response.ok) throw new Unreachable(`Server error: ${(await response.text()).trim()}`);
      return await response.text();
    } catch (error) {
      this.#id = undefined; // the next query tries again
      throw error;
    }
  }

  async #request(token: number, query: string, signal?: AbortSignal): Promise<QueryResponse> {
    const opening = (this.#id ??= this.#open());
    const id = await opening;
    const text = new TextEncoder().encode(query);
    const body = new Uint8Array(8 + text.length);
    new DataView(body.buffer).setBigUint64(0, BigInt(token), true);
    body.set(text, 8);
    const response = await send(`/ajax/reql/?conn_id=${encodeURIComponent(id)}`, { method: 'POST', body, signal });
    if (GATEWAY_ERRORS.has(response.status)) throw new Unreachable(NO_RESPONSE);
    if (!response.ok) throw new QueryError(`Server error: ${(await response.text()).trim()}`);
    const frame = new Uint8Array(
      await response.arrayBuffer().catch((error: Error) => {
        throw signal?.aborted ? error : new Unreachable(NO_RESPONSE);
      }),
    );
    const {
      t: kind,
      r: items,
      b: path,
      e: code,
      n: notes = [],
      p: profile,
    } = JSON.parse(new TextDecoder().decode(frame.subarray(12)));
    if (kind >= FIRST_ERROR) {
      if (items[0] === NOT_OPEN && this.#id === opening) this.#id = undefined;
      throw new QueryError(items[0], path, code, kind === COMPILE_ERROR);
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
