// A changefeed hook that reconnects after errors.
import { useEffect, useState } from 'preact/hooks';
import type { Term } from '../reql/terms';
import { pause } from './query';
import { connection, isPermissionError, trackError } from './session';

const RETRY_MS = 2000;

/** Passes each batch of changes to `onChanges`. That gets an empty batch whenever the feed opens, because changes
 *  may have been missed until then. Returns the error while the feed is interrupted. */
export function useFeed<T>(
  make: () => Term,
  key: string,
  isOn: boolean,
  onChanges: (changes: T[]) => void,
): Error | undefined {
  const [error, setError] = useState<Error>();
  useEffect(() => {
    if (!isOn) return undefined;
    let isActive = true,
      token = 0;
    const follow = async (): Promise<void> => {
      while (isActive) {
        try {
          let response = await connection.start(make(), {}, { onToken: started => (token = started) });
          setError(undefined);
          if (isActive) onChanges([]);
          while (isActive && response.isPartial) {
            if (response.items.length) onChanges(response.items as T[]);
            response = await connection.next(token);
          }
        } catch (failure) {
          if (!isActive) return;
          const isFinal = isPermissionError(failure);
          setError(new Error(`${trackError(failure).message}${isFinal ? '' : ' Retrying …'}`));
          if (isFinal) return;
        }
        await pause(RETRY_MS);
      }
    };
    void follow();
    return () => {
      isActive = false;
      if (token) connection.stop(token);
    };
  }, [key, isOn]);
  return error;
}
