// Basic components: dialogs and labels.
import type { ComponentChildren } from 'preact';
import { useRef, useState } from 'preact/hooks';
import { isReachable } from '../reql/http';
import { type Action, useAction } from '../state/actions';
import { notify, notifyError } from '../state/toasts';
import { useUnsaved } from '../state/unsaved';
import { Icon } from './icons';
import { Form } from './form';
import { ErrorMessage } from './message';
import { Toasts, useModal } from './toasts';

export function Empty({ title, children }: { title: string; children?: ComponentChildren }) {
  return (
    <div class="empty">
      <h2>{title}</h2>
      {children}
    </div>
  );
}

export const Pill = ({ tone = '', children }: { tone?: '' | 'good' | 'bad' | 'past'; children: ComponentChildren }) => (
  <span class={`pill ${tone}`}>{children}</span>
);

export function Meter({ percent, label }: { percent: number; label: string }) {
  return (
    <div
      class="meter"
      role="progressbar"
      aria-label={label}
      aria-valuenow={Math.round(percent)}
      aria-valuemin={0}
      aria-valuemax={100}
    >
      <i style={{ width: `${percent}%` }} />
    </div>
  );
}

/** Asks for confirmation before unsaved text is discarded. */
export function DiscardPrompt({ onStay, onLeave }: { onStay: () => void; onLeave: () => void }) {
  return (
    <footer>
      <span class="grow" role="alert">
        Your changes are not saved.
      </span>
      <button type="button" class="button danger" onClick={onLeave}>
        Discard
      </button>
      <button type="button" class="button main" onClick={onStay}>
        Keep editing
      </button>
    </footer>
  );
}

interface DialogProps {
  title: string;
  onClose: () => void;
  children: ComponentChildren;
  isWide?: boolean;
  action?: string;
  /** The label of the button that closes the dialog. */
  dismissal?: string;
  isDestructive?: boolean;
  isReady?: boolean;
  /** The main button's action. The dialog closes on success, and shows the error on failure. If the action returns
   *  false, the dialog stays open without an error, because a field shows it. */
  onAction?: Action;
}

export function Dialog({
  title,
  onClose,
  children,
  action,
  dismissal = action ? 'Cancel' : 'Close',
  onAction,
  isDestructive,
  isReady = true,
  isWide,
}: DialogProps) {
  const element = useRef<HTMLDialogElement>(null);
  const [error, setError] = useState<Error>();
  const { isBusy, run } = useAction(setError);
  useModal(element);
  const [hasText, setHasText] = useState(false);
  const [leave, setLeave] = useState<() => void>();
  useUnsaved(hasText && !isDestructive && action !== undefined, next => setLeave(() => next));
  /** With unsaved text, Escape toggles the confirmation instead of closing the dialog. */
  const escape = (event: KeyboardEvent): void => {
    if (event.key !== 'Escape' || event.defaultPrevented || isDestructive || !(hasText && action)) return;
    event.preventDefault();
    event.stopPropagation();
    setLeave(leave ? undefined : () => () => undefined);
  };
  const onEdit = (event: Event): void => {
    if (!(event.target as HTMLElement).matches('select, [type=checkbox], [type=radio]')) setHasText(true);
  };
  const act = async (): Promise<void> => {
    if (onAction === undefined || isBusy || !isReady) return;
    setError(undefined);
    if (await run(onAction)) onClose();
  };
  return (
    <dialog
      class={`dialog ${isWide ? 'wide' : ''}`}
      ref={element}
      onClose={event => event.target === element.current && onClose()}
      onKeyDown={escape}
      aria-label={title}
    >
      <Form onValid={act} onInput={onEdit} onPaste={onEdit}>
        <h1>{title}</h1>
        {children}
        <ErrorMessage error={error} />
        {isBusy && !isReachable.value && (
          <p class="bad" role="status">
            The server is not responding. Still trying …
          </p>
        )}
        {leave ? (
          <DiscardPrompt
            onStay={() => setLeave(undefined)}
            onLeave={() => {
              setHasText(false);
              onClose();
              setTimeout(leave); // after the unsaved state has been cleared
            }}
          />
        ) : (
          <footer>
            <button type="button" class="button" onClick={onClose}>
              {dismissal}
            </button>
            {action && (
              <button class={`button ${isDestructive ? 'danger' : 'main'}`} disabled={!isReady} aria-disabled={isBusy}>
                {action}
              </button>
            )}
          </footer>
        )}
      </Form>
      <Toasts within={element} />
    </dialog>
  );
}

interface ConfirmProps extends Pick<DialogProps, 'title' | 'children'> {
  /** The content of the button that opens the dialog. By default, it is `action`. */
  button?: ComponentChildren;
  label?: string;
  name?: string;
  class?: string;
  action: string;
  onAction: Action;
}

/** The button of an action that deletes something, which asks first. */
export function Confirm({ button, label, name, class: classes = 'button plain danger', ...dialog }: ConfirmProps) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <button type="button" class={classes} name={name} aria-label={label} onClick={() => setOpen(true)}>
        {button ?? dialog.action}
      </button>
      {isOpen && <Dialog {...dialog} isDestructive onClose={() => setOpen(false)} />}
    </>
  );
}

/** Copies text to the clipboard. Throws if the browser does not allow that. */
export async function copy(text: string): Promise<void> {
  if (!window.isSecureContext) throw new Error('The browser allows copying only over HTTPS.');
  await navigator.clipboard.writeText(text);
}

export const CopyButton = ({ text }: { text: string }) => (
  <button
    type="button"
    class="button"
    style={{ alignSelf: 'start' }}
    onClick={() => copy(text).then(() => notify('Copied.'), notifyError)}
  >
    <Icon name="copy" size={16} />
    Copy
  </button>
);
