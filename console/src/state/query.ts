// Loads a page's data, and keeps it current: after each action, after news from the server, when the tab is shown
// again, after a lost connection, and optionally by polling.
//
// Invariant: a value is returned only for the keys that it was loaded for. One that a failure has left behind comes
// with an `Outdated` error, and one that the user may no longer read is dropped.
import { untracked } from '@preact/signals';
import { useEffect, useRef, useState } from 'preact/hooks';
import { Unreachable, isReachable } from '../reql/http';
import { isPermissionError } from './session';

/** In place of an interval, for previews and costly comparisons: only new keys and `reload` load them again. */
export const ON_REQUEST = -1;
const RETRY_S = 2;
/** For a poll that the server leaves unanswered while it answers others. It doubles with each one that is missed. */
export const POLL_DEADLINE_S = 8;

/** A failure to load data again. The page still shows what was loaded at `loadedMs`. */
export class Outdated extends Error {
  constructor(
    cause: Error,
    readonly loadedMs: number,
  ) {
    super(cause.message, { cause });
  }
}

class Overdue extends Unreachable {}

const loaders = new Set<{ load: (isAsked: boolean) => void; everyS: number }>();

/** Loads all data of the page again. */
export function invalidate(): void {
  for (const loader of loaders) if (loader.everyS !== ON_REQUEST) loader.load(false);
}
document.addEventListener('visibilitychange', () => document.hidden || invalidate());
// All parts of a page are marked as old together, and recover together.
isReachable.subscribe(() => untracked(invalidate));

export const pause = (ms: number) => new Promise(done => setTimeout(done, ms));

/** Gives `load` a signal that also aborts it at a deadline. */
export async function within<T>(
  deadlineS: number,
  load: (signal: AbortSignal) => Promise<T>,
  outer?: AbortSignal,
): Promise<T> {
  const late = new AbortController();
  const timer = setTimeout(
    () => late.abort(new Overdue(`The server has not answered within ${deadlineS} seconds.`)),
    1000 * deadlineS,
  );
  try {
    return await load(outer ? AbortSignal.any([outer, late.signal]) : late.signal);
  } finally {
    clearTimeout(timer);
  }
}

export interface Loaded<T> {
  value: T | undefined;
  error: Error | undefined;
  /** False during loads that the user has not asked for. */
  isLoading: boolean;
}

/** Calls `onState` with each result until it is stopped. One load runs at a time, and none in a hidden tab. */
export function watch<T>(
  load: (signal: AbortSignal) => Promise<T>,
  everyS: number,
  onState: (state: Loaded<T>) => void,
) {
  const control = new AbortController();
  let timer: ReturnType<typeof setTimeout> | undefined,
    known: { value: T; ms: number } | undefined,
    error: Error | undefined,
    failures = 0,
    deadlineS = POLL_DEADLINE_S,
    isRunning = false,
    isDue = false; // what is being loaded may predate a change
  const run = async (isAsked: boolean): Promise<void> => {
    clearTimeout(timer);
    if (control.signal.aborted || (document.hidden && !isAsked && everyS !== ON_REQUEST)) return;
    if (isAsked) onState({ value: known?.value, error, isLoading: true });
    isDue = isRunning;
    if (isRunning) return;
    isRunning = true;
    let waitS = everyS;
    try {
      const value = await (everyS > 0 ? within(deadlineS, load, control.signal) : load(control.signal));
      known = { value, ms: Date.now() };
      [error, failures] = [undefined, 0];
    } catch (failure) {
      if (isPermissionError(failure)) known = undefined;
      if (failure instanceof Overdue) deadlineS *= 2;
      error = known ? new Outdated(failure as Error, known.ms) : (failure as Error);
      waitS = failure instanceof Unreachable ? RETRY_S : everyS * Math.min(2 ** (failures += 1), 4);
    }
    isRunning = false;
    if (control.signal.aborted) return;
    onState({ value: known?.value, error, isLoading: isDue && everyS === ON_REQUEST });
    if (isDue) void run(false);
    else if (waitS > 0) timer = setTimeout(() => void run(false), waitS * 1000);
  };
  const loader = { load: (isAsked: boolean) => void run(isAsked), everyS };
  loaders.add(loader);
  loader.load(true);
  const stop = (): void => {
    control.abort();
    clearTimeout(timer);
    loaders.delete(loader);
  };
  return { reload: () => loader.load(true), stop };
}

export interface QueryState<T> extends Loaded<T> {
  reload: () => void;
}

/** Calls `load` whenever `keys` change, and every `everyS` seconds if that is positive. */
export function useQuery<T>(load: (signal: AbortSignal) => Promise<T>, keys: unknown[], everyS = 0): QueryState<T> {
  const key = JSON.stringify(keys);
  const [state, setState] = useState<Loaded<T> & { key: string }>();
  const watched = useRef<ReturnType<typeof watch>>(undefined);
  useEffect(() => {
    watched.current = watch(load, everyS, next =>
      // A new interval is no reason to hide the value.
      setState(old => ({ ...next, key, value: next.isLoading && old?.key === key ? old.value : next.value })),
    );
    return watched.current.stop;
  }, [key, everyS]);
  // The keys change one render before the effect runs.
  const current = state?.key === key ? state : { value: undefined, error: undefined, isLoading: true };
  return { ...current, reload: () => watched.current?.reload() };
}
