// Date and time inputs in the browser's time zone.
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import { localIso } from '../format';
import { Field } from './controls';

const LATEST = '9999-12-31T23:59:59'; // with this limit, the year ends after four digits

/** A typed time is a draft until Enter is pressed or the field is left. The browser's picker takes effect at once.
 *  onChange: receives null when the field is cleared. */
export function TimeInput({
  label,
  value,
  onChange,
}: {
  label?: string;
  value: number | null;
  onChange: (ms: number | null) => void;
}) {
  const field = useRef<HTMLInputElement>(null);
  const draft = useRef<'none' | 'begun' | 'edited'>('none');
  const [, setRound] = useState(0);
  useLayoutEffect(() => {
    const text = value === null ? '' : localIso(value),
      input = field.current!;
    if (draft.current === 'none' && (input.value !== text || input.validity.badInput)) input.value = text;
  });
  const discard = (): void => {
    draft.current = 'none';
    setRound(round => round + 1); // shows `value` again
  };
  const commit = (): void => {
    if (field.current === null) return; // a field that is removed loses the focus
    const { value: text, validity } = field.current;
    const isChanged = draft.current === 'edited' && !validity.badInput;
    discard();
    if (isChanged) onChange(text ? Date.parse(text) : null);
  };
  const onKeyDown = (event: KeyboardEvent): void => {
    if (event.key === 'Escape') discard();
    else if (event.key === 'Enter') {
      if (!field.current!.validity.badInput) commit();
    } else if (draft.current === 'none' && event.key !== 'Tab') draft.current = 'begun';
  };
  return (
    <input
      ref={field}
      type="datetime-local"
      step="1"
      max={LATEST}
      aria-label={label}
      onKeyDown={onKeyDown}
      onInput={() => {
        const isPicked = draft.current === 'none';
        draft.current = 'edited';
        if (isPicked) commit();
      }}
      onBlur={() => {
        if (document.activeElement !== field.current) commit(); // it stays active while another window has the focus
      }}
    />
  );
}

export function TimeField({
  label,
  value,
  onChange,
}: {
  label: string;
  value: number;
  onChange: (ms: number) => void;
}) {
  return (
    <Field label={label}>
      <TimeInput
        value={value}
        onChange={ms => {
          if (ms !== null) onChange(ms);
        }}
      />
    </Field>
  );
}
