// A hook that fetches a query's rows in batches, on demand.
import { useEffect, useRef, useState } from 'preact/hooks';
import type { QueryResponse } from '../reql/connection';
import { Unreachable, isReachable } from '../reql/http';
import type { Raw, Term } from '../reql/terms';
import { browseOptions, viewOptions, connection, trackError } from './session';

const BATCH = 200;

/** Runs `make()` whenever `key` changes. The previous rows stay, with `isStale` set, until the new ones arrive. */
export function useStream(make: () => Term, key: string, runOptions: Record<string, Raw> = {}) {
  const [{ rows, shownFor }, setShown] = useState<{ rows: unknown[]; shownFor: string }>({ rows: [], shownFor: key });
  const setRows = (change: (old: unknown[]) => unknown[]): void =>
    setShown(old => ({ ...old, rows: change(old.rows) }));
  const [state, setState] = useState<{ error?: Error; isLoading: boolean; isOver: boolean }>({
    isLoading: true,
    isOver: false,
  });
  const [readMs, setReadMs] = useState<number>();
  const open = useRef({ token: 0, isFetching: false });
  const [attempt, setAttempt] = useState(0);
  useEffect(() => {
    if (state.error instanceof Unreachable && isReachable.value) setAttempt(attempt + 1);
  }, [isReachable.value]);
  const stop = (): void => {
    if (open.current.token) connection.stop(open.current.token);
    open.current.token = 0;
  };
  useEffect(() => {
    const mine: typeof open.current = (open.current = { token: 0, isFetching: true });
    setState({ isLoading: true, isOver: false });
    const options = { max_batch_rows: BATCH, first_batch_scaledown_factor: 1, ...viewOptions(), ...browseOptions() };
    // Async, so that a build error rejects. With the token, a query can be stopped before its first response.
    const start = async (): Promise<QueryResponse> =>
      connection.start(make(), { ...options, ...runOptions }, { onToken: token => (mine.token = token) });
    start().then(
      response => {
        if (mine !== open.current) {
          if (response.isPartial) connection.stop(response.token);
          return;
        }
        mine.isFetching = false;
        setReadMs(Date.now());
        mine.token = response.isPartial ? response.token : 0;
        setShown({ rows: response.isValue ? (response.items[0] as unknown[]) : response.items, shownFor: key });
        setState({ isLoading: false, isOver: !response.isPartial });
      },
      error => {
        if (mine !== open.current) return;
        if (!(error instanceof Unreachable)) setShown({ rows: [], shownFor: key });
        setState({ error: trackError(error), isLoading: false, isOver: true });
      },
    );
    return stop;
  }, [key, attempt]);
  const more = (): void => {
    const now = open.current;
    if (!now.token || now.isFetching) return;
    now.isFetching = true;
    connection.next(now.token).then(
      response => {
        now.isFetching = false;
        if (now !== open.current) return;
        if (!response.isPartial) now.token = 0;
        setRows(old => [...old, ...response.items]);
        setState({ isLoading: false, isOver: !response.isPartial });
      },
      failure => {
        now.isFetching = false;
        now.token = 0;
        if (now === open.current)
          setState({
            isLoading: false,
            isOver: false,
            error:
              failure instanceof Unreachable
                ? failure
                : new Error('The cursor has expired. Press "Reload" to read the documents again.'),
          });
      },
    );
  };
  /** Replaces the loaded row that matches `isSame`. */
  const put = (row: unknown, isSame: (one: unknown) => boolean): void =>
    setRows(old => old.map(one => (isSame(one) ? row : one)));
  return { rows, isStale: shownFor !== key, readMs, ...state, more, put };
}
