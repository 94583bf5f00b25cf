// A dropdown menu. Escape, a selection or a click elsewhere closes it.
import type { ComponentChildren } from 'preact';
import { useEffect, useRef } from 'preact/hooks';
import { Icon } from './icons';

export function Menu({ label, children }: { label: string; children: ComponentChildren }) {
  const element = useRef<HTMLDetailsElement>(null);
  useEffect(() => {
    const menu = element.current!; // the ref is cleared before this listener is removed
    const close = (event: Event): void => {
      if (!menu.open || (event.type !== 'click' && menu.contains(event.target as Node))) return;
      const isOwnButton = menu.querySelector('summary')!.contains(event.target as Node);
      if (!isOwnButton) menu.open = false;
    };
    document.addEventListener('click', close);
    document.addEventListener('focusin', close);
    return () => {
      document.removeEventListener('click', close);
      document.removeEventListener('focusin', close);
    };
  }, []);
  return (
    <details
      class="menu"
      ref={element}
      onKeyDown={event => {
        if (event.key !== 'Escape') return;
        element.current!.open = false;
        element.current!.querySelector('summary')!.focus();
      }}
    >
      <summary class="button plain icon" aria-label={label}>
        <Icon name="more" size={16} />
      </summary>
      <div>{children}</div>
    </details>
  );
}
