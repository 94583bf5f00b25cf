// The login session, and helpers that run queries in it.
import { computed, signal } from '@preact/signals';
import { Connection, QueryError } from '../reql/connection';
import { LoggedOut, type Patience, Unreachable, send, setToken } from '../reql/http';
import type { SessionState } from '../reql/rows';
import { type Raw, type Term, writes } from '../reql/terms';
import { viewedTime } from './route';

/** Whether the cluster is demoted or replaced, which every page then shows. */
export const isFenced = signal(false);
export const session = signal<SessionState | null>(null);
export const user = computed(() => session.value?.user);
export const isAdmin = computed(() => user.value === 'admin');
/** Whether the server last reported that its cluster has no leader. */
export const isLeaderless = signal(false);
export const connection = new Connection();

const setSession = (received: SessionState): void => {
  setToken(received.token);
  session.value = received;
};

export async function loadSession(): Promise<void> {
  setSession(await (await send('/session')).json());
}

/** Throws if the server refuses. */
export async function logIn(name: string, password: string): Promise<void> {
  await connection.close().catch(() => undefined); // only the previous user may close it
  const response = await send('/session', { method: 'POST', body: JSON.stringify({ user: name, password }) });
  if (!response.ok) throw new Error((await response.text()).trim());
  setSession(await response.json());
}

export async function logOut(): Promise<void> {
  await connection.close().catch(() => undefined);
  setSession(await (await send('/session', { method: 'DELETE' })).json());
}

/** Updates the session after a failed request, and returns the error. */
export function trackError(error: unknown): Error {
  if (error instanceof LoggedOut) loadSession().catch(() => undefined);
  return error as Error;
}

/** Runs a query that only reads, on the current data, and returns its complete result. */
export async function fetchNow<T>(term: Term, options: Record<string, Raw> = {}, signal?: AbortSignal): Promise<T> {
  if (writes(term.raw)) throw new TypeError('Only an action may write.');
  return runQuery(term, options, { signal });
}

/** Runs any query. It is for `actions` and `jobs`. */
export async function runQuery<T>(term: Term, options: Record<string, Raw> = {}, patience: Patience = {}): Promise<T> {
  try {
    let response = await connection.start(term, options, patience);
    if (response.isValue) return response.items[0] as T;
    const items = response.items;
    while (response.isPartial) {
      response = await connection.next(response.token, patience);
      for (const item of response.items) items.push(item);
    }
    return items as T;
  } catch (error) {
    throw trackError(error);
  }
}

/** Yields the rows of a sequence in batches. The query is stopped if the caller stops reading. */
export async function* batchesOf(
  term: Term,
  options: Record<string, Raw>,
  signal: AbortSignal,
): AsyncGenerator<unknown[]> {
  const patience = { signal, isPatient: true }; // a long export should not start over
  let open = 0;
  try {
    let response = await connection.start(term, options, { ...patience, onToken: token => (open = token) });
    while (response.isPartial) {
      yield response.items;
      response = await connection.next(open, patience);
    }
    open = 0;
    yield response.isValue ? (response.items[0] as unknown[]) : response.items;
  } catch (error) {
    throw trackError(error);
  } finally {
    if (open) connection.stop(open);
  }
}

/** Runs a query at the viewed time and returns its complete result. */
export const fetchViewed = <T>(term: Term, options: Record<string, Raw> = {}, signal?: AbortSignal): Promise<T> =>
  fetchNow<T>(term, { ...viewOptions(), ...browseOptions(), ...options }, signal);

/** The run options that make a query read at the viewed time. */
export const viewOptions = (): Record<string, Raw> => (viewedTime.value === null ? {} : { at: viewedTime.value });

/** The run options for browsing. Without a leader or beside a successor, only outdated reads work. */
export const browseOptions = (): Record<string, Raw> =>
  isLeaderless.value || isFenced.value ? { read_mode: 'outdated' } : {};

/** Whether an error is a permission error. */
export const isPermissionError = (error: unknown): boolean => error instanceof QueryError && error.isPermissionError;

/** Whether a write that has failed may have taken effect nevertheless. */
export const isUncertain = (error: unknown): boolean =>
  error instanceof Unreachable || (error instanceof QueryError && error.isIndeterminate);
