// Shows the toasts. A modal dialog makes everything behind it inert, so they move into the one on top.
import { signal } from '@preact/signals';
import type { RefObject } from 'preact';
import { useLayoutEffect } from 'preact/hooks';
import { dismissToast, toasts } from '../state/toasts';
import { ActionButton } from './action';
import { Message } from './message';

type Modal = RefObject<HTMLDialogElement | null>;
const modals = signal<Modal[]>([]);

/** Opens a dialog, which must contain `<Toasts within={dialog} />`. */
export function useModal(dialog: Modal): void {
  useLayoutEffect(() => {
    dialog.current!.showModal();
    modals.value = [...modals.value, dialog];
    return () => {
      modals.value = modals.value.filter(one => one !== dialog);
    };
  }, []);
}

export function Toasts({ within }: { within?: Modal }) {
  if (modals.value.at(-1) !== within) return null;
  return (
    <div class="toasts" aria-live="polite">
      {toasts.value.map(({ id, text, offer }) => (
        <div class="toast" key={id}>
          <Message text={text} />
          {offer && (
            <ActionButton
              class=""
              action={async writer => {
                await offer.action(writer);
                dismissToast(id);
              }}
            >
              {offer.label}
            </ActionButton>
          )}
        </div>
      ))}
    </div>
  );
}
