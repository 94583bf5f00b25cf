// The button of an action. `Dialog` has one of its own for its form.
import type { ComponentChildren } from 'preact';
import { type Action, useAction } from '../state/actions';
import { checkForm } from './form';

interface Props {
  action: Action;
  children: ComponentChildren;
  class?: string;
  name?: string;
  label?: string;
  disabled?: boolean;
}

/** A busy button is not `disabled`, which would take the keyboard's focus from it. */
export function ActionButton({ action, children, class: classes = 'button', label, ...more }: Props) {
  const { isBusy, run } = useAction();
  return (
    <button
      type="button"
      class={classes}
      aria-label={label}
      aria-disabled={isBusy}
      onClick={event => checkForm(event.currentTarget) && void run(action)}
      {...more}
    >
      {children}
    </button>
  );
}
