// Forms and their fields. A field is empty, valid or invalid, as the browser's constraint validation judges it.
//
// Invariant: no action of a form runs while one of its fields is invalid. `Form` and `ActionButton` check that, and
// `Field` says what is wrong. The browser knows what no script can see, such as a time that is half typed.
import type { ComponentChildren, FormHTMLAttributes, InputHTMLAttributes } from 'preact';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import { Message } from './message';

type Control = HTMLInputElement | HTMLSelectElement | HTMLTextAreaElement;
const CONTROL = ':is(input, select, textarea)';

/** The attributes of a field that takes the name of a table, a vault or the like. */
export const NAME = { pattern: '[A-Za-z0-9_\\-]+', title: 'Use only letters, digits, underscores and hyphens.' };

/** Whether all fields of an element's form are valid. If not, flags the others, and focuses the first of them. */
export function checkForm(element: Element): boolean {
  const form = element.closest('[data-form], dialog');
  const invalid = form?.matches('[data-form]') ? [...form.querySelectorAll<Control>(`${CONTROL}:invalid`)] : [];
  for (const control of invalid) control.checkValidity();
  invalid[0]?.focus();
  return invalid.length === 0;
}

/** Calls `onValid` when it is submitted with valid fields. */
export const Form = ({ onValid, ...attributes }: FormHTMLAttributes<HTMLFormElement> & { onValid: () => void }) => (
  <form
    data-form
    noValidate
    onSubmit={event => {
      event.preventDefault();
      if (checkForm(event.currentTarget)) onValid();
    }}
    {...attributes}
  />
);

/** Makes a form of the element that gets `props`, for a page that has to hide what its fields select. */
export function useForm() {
  const ref = useRef<HTMLDivElement>(null);
  const [isValid, setValid] = useState(true);
  const check = (): void => setValid(!ref.current?.querySelector(`${CONTROL}:invalid:not(dialog *)`));
  useLayoutEffect(check);
  // A time that is half typed has no value, so that its keys cause no `input` event.
  return { isValid, props: { ref, 'data-form': true, onInput: check, onKeyUp: check, onFocusOut: check } };
}

/** What ties a field to its value. */
export interface Binding<T> {
  name?: string;
  value: T;
  onChange: (value: T) => void;
}

/** Returns a function that binds a field to one of `values`. */
export const binder =
  <T extends object>(values: T, onChange: (changes: Partial<T>) => void) =>
  <Name extends keyof T & string>(name: Name): Binding<T[Name]> => ({
    name,
    value: values[name],
    onChange: value => onChange({ [name]: value } as unknown as Partial<T>),
  });

/** Holds the values of a form. `<TextField {...bind('url')} />` edits one of them. */
export function useFields<T extends object>(initial: T) {
  const [values, setValues] = useState(initial);
  return [values, binder(values, changes => setValues(old => ({ ...old, ...changes })))] as const;
}

export interface FieldProps {
  label: string;
  hint?: ComponentChildren;
  /** Makes the field invalid. */
  problem?: string | undefined;
  /** Why the server has refused the value. It can be sent again, since the cause may have been repaired. */
  refusal?: string | undefined;
  /** The label is only for screen readers. */
  isBare?: boolean;
}

function problemOf(control: Control): string {
  const { valid, badInput, patternMismatch, customError } = control.validity;
  if (valid) return '';
  if (badInput && /date|time/.test(control.type))
    return `Complete this time${control.required ? '' : ', or clear it'}.`;
  return patternMismatch && !customError ? control.title || 'Fill in this field.' : control.validationMessage;
}

/** Labels a control. Once that has been edited or has held up an action, it also shows why it is invalid. */
export function Field({
  label,
  hint,
  problem = '',
  refusal = '',
  isBare,
  children,
}: FieldProps & { children: ComponentChildren }) {
  const element = useRef<HTMLLabelElement>(null);
  const isTouched = useRef(false);
  const [shown, setShown] = useState('');
  const check = (): void => {
    const control = element.current?.querySelector<Control>(CONTROL);
    if (!control) return;
    control.setCustomValidity(problem);
    const text = problem || (isTouched.current && problemOf(control)) || refusal;
    control.ariaInvalid = text ? 'true' : null;
    setShown(text);
  };
  const touch = (): void => {
    isTouched.current = true;
    check();
  };
  useLayoutEffect(check);
  return (
    <label
      class="field"
      ref={element}
      onInput={touch}
      onInvalidCapture={touch}
      onKeyUp={event => ((event.target as Control).validity?.badInput ? touch() : check())}
    >
      <span class={isBare ? 'sr-only' : undefined}>{label}</span>
      {children}
      {shown && (
        <small class="bad" role="alert">
          <Message text={shown} />
        </small>
      )}
      {hint && <small>{hint}</small>}
    </label>
  );
}

type Attributes = Pick<
  InputHTMLAttributes<HTMLInputElement>,
  'required' | 'autoFocus' | 'autocomplete' | 'placeholder' | 'title' | 'maxLength' | 'min' | 'max'
> & { type?: 'text' | 'password' | 'number' | 'time'; pattern?: string };

/** Its value has no white space at either end, unless it is a password. The field shows that when it is left. */
export function TextField({
  label,
  hint,
  problem,
  refusal,
  isBare,
  value,
  onChange,
  pattern,
  type = 'text',
  ...attributes
}: FieldProps & Binding<string> & Attributes) {
  const [typed, setTyped] = useState(value);
  const clean = (text: string): string => (type === 'password' ? text : text.trim());
  const allowed = pattern ?? (attributes.required ? '.*\\S.*' : undefined);
  return (
    <Field {...{ label, hint, problem, refusal, isBare }}>
      <input
        type={type as 'text'}
        autocomplete="off"
        autocapitalize="off"
        spellcheck={false}
        pattern={type === 'text' && allowed ? `\\s*(?:${allowed})\\s*` : undefined}
        {...attributes}
        value={clean(typed) === value ? typed : value}
        onInput={({ currentTarget: { value: text } }) => {
          setTyped(text);
          onChange(clean(text));
        }}
        onBlur={() => setTyped(value)}
      />
    </Field>
  );
}

/** options: values, or [value, text]. prompt: stands for the value "", which is then invalid. */
export function SelectField({
  options,
  prompt,
  name,
  value,
  onChange,
  ...field
}: FieldProps & Binding<string> & { options: readonly (string | readonly [string, string])[]; prompt?: string }) {
  const pairs = options.map(one => (typeof one === 'string' ? ([one, one] as const) : one));
  // A value that is not among the options, as from a link, still applies, so it has to be visible.
  if (value && !pairs.some(([one]) => one === value)) pairs.push([value, value]);
  return (
    <Field {...field}>
      <select
        name={name}
        required={prompt !== undefined}
        value={value}
        onChange={event => onChange(event.currentTarget.value)}
      >
        {prompt !== undefined && (
          <option value="" disabled>
            {prompt}
          </option>
        )}
        {pairs.map(([one, text]) => (
          <option key={one} value={one}>
            {text}
          </option>
        ))}
      </select>
    </Field>
  );
}

export const Check = ({ name, value, onChange, children }: Binding<boolean> & { children: ComponentChildren }) => (
  <label class="check">
    <input type="checkbox" name={name} checked={value} onChange={event => onChange(event.currentTarget.checked)} />
    {children}
  </label>
);

type ChoiceProps<T> = Binding<T> & { label: string; options: readonly (readonly [T, string])[] };

export function Choice<T extends string>({ label, options, value, onChange }: ChoiceProps<T>) {
  return (
    <div class="segment" role="group" aria-label={label}>
      {options.map(([name, text]) => (
        <button key={name} type="button" aria-pressed={name === value} onClick={() => onChange(name)}>
          {text}
        </button>
      ))}
    </div>
  );
}

/** A choice with a visible label. */
export const ChoiceField = <T extends string>(props: ChoiceProps<T>) => (
  <div class="field">
    <span>{props.label}</span>
    <div>
      <Choice {...props} />
    </div>
  </div>
);
