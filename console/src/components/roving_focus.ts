// Roving tabindex: a list is one tab stop, and the arrow keys move within it.
import type { RefObject } from 'preact';
import { useLayoutEffect } from 'preact/hooks';

const STOPS = 'a, button, summary';

/** container: holds the list's links and buttons. The initial tab stop is the link to the current page. */
export function useRovingFocus(container: RefObject<HTMLElement | null>): void {
  const all = (): HTMLElement[] =>
    [...container.current!.querySelectorAll<HTMLElement>(STOPS)].filter(
      one => !container.current!.contains(one.closest('dialog')),
    );
  const stopAt = (current: HTMLElement | null | undefined): void => {
    for (const one of all()) one.tabIndex = one === current ? 0 : -1;
  };
  useLayoutEffect(() => {
    const focused = all().find(one => one === document.activeElement);
    stopAt(focused ?? container.current!.querySelector<HTMLElement>('[aria-current]') ?? all()[0]);
  });
  useLayoutEffect(() => {
    const element = container.current!;
    const navigate = (event: KeyboardEvent): void => {
      const seen = all().filter(one => one.checkVisibility()),
        at = seen.indexOf(event.target as HTMLElement);
      const next = {
        ArrowDown: seen[at + 1],
        ArrowRight: seen[at + 1],
        ArrowUp: seen[at - 1],
        ArrowLeft: seen[at - 1],
        Home: seen[0],
        End: seen.at(-1),
      }[event.key];
      if (at < 0 || !next) return;
      event.preventDefault();
      next.focus();
    };
    const focus = (event: FocusEvent): void => {
      const found = (event.target as HTMLElement).closest<HTMLElement>(STOPS);
      if (found) stopAt(found);
    };
    element.addEventListener('keydown', navigate);
    element.addEventListener('focusin', focus);
    return () => {
      element.removeEventListener('keydown', navigate);
      element.removeEventListener('focusin', focus);
    };
  }, []);
}
