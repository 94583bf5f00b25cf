// Date and time inputs in the browser's time zone.
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import { localIso } from '../format';
import { Field, type FieldProps } from './form';

const LATEST = '9999-12-31T23:59:59'; // with this limit, the year ends after four digits

interface Props extends FieldProps {
  value: number | null;
  /** Receives null when the field is cleared, unless it is `required`. */
  onChange: (ms: number | null) => void;
  required?: boolean;
}

/** A typed time is a draft until Enter is pressed or the field is left. The browser's picker takes effect at once.
 *  A draft that is incomplete stays, and makes the form invalid until it is completed or Escape discards it. */
export function TimeField({ value, onChange, required, ...labelled }: Props) {
  const field = useRef<HTMLInputElement>(null);
  const draft = useRef<'none' | 'begun' | 'edited'>('none');
  const [, setRound] = useState(0);
  useLayoutEffect(() => {
    if (document.activeElement !== field.current) draft.current = 'none'; // another control has chosen a time
  }, [value]);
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
    if (validity.badInput || validity.rangeOverflow || validity.valueMissing) return;
    const isChanged = draft.current === 'edited';
    discard();
    if (isChanged) onChange(text ? Date.parse(text) : null);
  };
  const onKeyDown = (event: KeyboardEvent): void => {
    if (event.key === 'Escape') discard();
    else if (event.key === 'Enter') commit();
    else if (draft.current === 'none' && event.key !== 'Tab') draft.current = 'begun';
  };
  return (
    <Field {...labelled}>
      <input
        ref={field}
        type="datetime-local"
        step="1"
        max={LATEST}
        required={required}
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
    </Field>
  );
}
