// Asks for confirmation before navigation discards unsaved text.
import { useLayoutEffect, useRef } from 'preact/hooks';

type Ask = (leave: () => void) => void;
let activePrompt: Ask | undefined;

/** If there is unsaved text, asks the user before calling `leave`, and returns true. */
export function confirmLeave(leave: () => void): boolean {
  activePrompt?.(leave);
  return activePrompt !== undefined;
}

/** ask: receives a callback to call if the text may be discarded. */
export function useUnsaved(isUnsaved: boolean, ask: Ask): void {
  const latest = useRef(ask);
  latest.current = ask;
  useLayoutEffect(() => {
    if (!isUnsaved) return undefined;
    const mine: Ask = leave => latest.current(leave);
    activePrompt = mine;
    return () => {
      if (activePrompt === mine) activePrompt = undefined;
    };
  }, [isUnsaved]);
}
