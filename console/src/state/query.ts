// A hook that loads data, and optionally polls while the page is visible.
//
// A value is returned only for the keys that it was loaded for. After a failure, the last value stays next to the
// error.
import { useEffect, useState } from 'preact/hooks';

export interface QueryState<T> {
  value: T | undefined;
  error: Error | undefined;
  isLoading: boolean;
  reload: () => void;
}

/** Calls `load` whenever `keys` change, and every `everyS` seconds if that is set. */
export function useQuery<T>(load: (signal: AbortSignal) => Promise<T>, keys: unknown[], everyS = 0): QueryState<T> {
  const key = JSON.stringify(keys);
  const [state, setState] = useState<{ key: string; value?: T; error?: Error; isLoading: boolean }>({
    key,
    isLoading: true,
  });
  const [round, setRound] = useState(0);
  useEffect(() => {
    const control = new AbortController();
    let timer: ReturnType<typeof setTimeout> | undefined;
    let failures = 0;
    setState(old => ({ ...(old.key === key ? old : {}), key, isLoading: true }));
    const poll = async (): Promise<void> => {
      try {
        const value = await load(control.signal);
        if (control.signal.aborted) return;
        failures = 0;
        setState({ key, value, isLoading: false });
      } catch (error) {
        if (control.signal.aborted) return;
        failures += 1;
        setState(old => ({ ...old, error: error as Error, isLoading: false }));
      }
      wait();
    };
    const wait = (): void => {
      if (everyS && !document.hidden) timer = setTimeout(poll, everyS * 1000 * Math.min(2 ** failures, 8));
    };
    const onVisibilityChange = (): void => {
      clearTimeout(timer);
      if (everyS && !document.hidden) void poll();
    };
    document.addEventListener('visibilitychange', onVisibilityChange);
    void poll();
    return () => {
      control.abort();
      clearTimeout(timer);
      document.removeEventListener('visibilitychange', onVisibilityChange);
    };
  }, [key, everyS, round]);
  // The keys change one render before the effect runs.
  const { value, error, isLoading } =
    state.key === key ? state : { value: undefined, error: undefined, isLoading: true };
  return { value, error, isLoading, reload: () => setRound(old => old + 1) };
}
