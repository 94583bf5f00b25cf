// Asks for confirmation before navigation discards unsaved text.
import { useLayoutEffect, useRef } from 'preact/hooks';

type Ask = (leave: () => void) => void;
const prompts: Ask[] = []; // the last one is of the editor on top

/** If there is unsaved text, asks the user before calling `leave`, and returns true. */
export function confirmLeave(leave: () => void): boolean {
  prompts.at(-1)?.(leave);
  return prompts.length > 0;
}

/** ask: receives a callback to call if the text may be discarded. */
export function useUnsaved(isUnsaved: boolean, ask: Ask): void {
  const latest = useRef(ask);
  latest.current = ask;
  useLayoutEffect(() => {
    if (!isUnsaved) return undefined;
    const mine: Ask = leave => latest.current(leave);
    prompts.push(mine);
    return () => {
      prompts.splice(prompts.indexOf(mine), 1);
    };
  }, [isUnsaved]);
}
