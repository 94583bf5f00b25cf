// Date and time inputs in the browser's time zone.
import { Field } from './controls';

const typed = (ms: number): string =>
  new Date(ms - new Date(ms).getTimezoneOffset() * 60_000).toISOString().slice(0, 19);

/** onChange: receives null when the field is cleared. */
export function TimeInput({
  label,
  value,
  onChange,
}: {
  label?: string;
  value: number | null;
  onChange: (ms: number | null) => void;
}) {
  return (
    <input
      type="datetime-local"
      step="1"
      aria-label={label}
      value={value === null ? '' : typed(value)}
      onChange={event => {
        const ms = Date.parse(event.currentTarget.value);
        onChange(Number.isNaN(ms) ? null : ms);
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
