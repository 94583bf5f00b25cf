// The fields that an undo would change, each with a box that selects it, and the period.
import { plural } from '../format';
import { Field } from '../components/controls';
import { FieldList } from '../components/document';
import { iso } from '../components/strip';
import { TimeInput } from '../components/timefield';
import type { UndoJob, WrittenValue } from '../reql/rows';

const WHOLE_ROWS = '',
  OTHER_FIELDS = '...';
const REMOVED = 'missing'; // in place of the JSON text of a written value

export interface Selection {
  /** The boxes that there were at the user's last choice. */
  offered: string[];
  unchecked: string[];
  sinceMs: number | null;
  untilMs: number | null;
  /** Only the writes that set this field to this value. It overrides the boxes. */
  written?: WrittenValue | undefined;
}

export const EVERYTHING: Selection = { offered: [], unchecked: [], sinceMs: null, untilMs: null };

export const isFieldName = (name: string): boolean =>
  ![WHOLE_ROWS, OTHER_FIELDS, '(schema)'].includes(name) && !name.startsWith('(unique index ');

const isWithin = (name: string, parents: string[]): boolean => parents.some(one => one && name.startsWith(`${one}.`));

export const isChecked = (name: string, { unchecked, written }: Selection): boolean =>
  written ? name === written.field : !unchecked.includes(name) && !isWithin(name, unchecked);

/** The fields of the job; undefined if nothing is selected. Only a list of fields can leave out whole rows. */
export function requestOf(selection: Selection): Record<string, unknown> | undefined {
  const { offered, unchecked, sinceMs, untilMs, written } = selection;
  const ignored = written ? [] : unchecked.filter(isFieldName);
  const only = written
    ? [written.field]
    : unchecked.includes(WHOLE_ROWS)
      ? offered.filter(name => isChecked(name, selection))
      : undefined;
  if (only?.length === 0) return undefined;
  return {
    ...(only && { only_fields: only }),
    ...(written && { value_json: written.value_json }),
    ...(ignored.length > 0 && { ignore_fields: ignored }),
    ...(sinceMs !== null && { since: iso(sinceMs) }),
    ...(untilMs !== null && { until: iso(untilMs + 999) }), // the end of that second, since times are shown truncated
  };
}

/** A field's most frequent values, each with a button that selects the writes of that value. */
function WrittenValues({
  plan,
  field,
  onSelect,
}: {
  plan: UndoJob;
  field: string;
  onSelect: (value: WrittenValue) => void;
}) {
  const values = (plan.written_values ?? []).filter(one => one.field === field), // absent if the leader is older
    total = plan.fields[field] ?? 0;
  if (total < 2) return null;
  return (
    <>
      {values.map((one, at) => (
        <p class="row wrap written-value" key={at}>
          <span class="muted">
            {one.value_json === REMOVED ? (
              'Removed the field'
            ) : (
              <>
                Wrote <code class="wraps">{one.value_json}</code>
              </>
            )}{' '}
            in {one.is_exact ? '' : 'at least '}
            {one.rows.toLocaleString('en-US')} of {plural(total, 'row')}
          </span>
          {one.is_whole && (one.rows > 1 || at === 0) && (
            <button class="link" onClick={() => onSelect(one)}>
              {one.value_json === REMOVED ? 'Only these rows' : 'Only this value'}
            </button>
          )}
        </p>
      ))}
    </>
  );
}

/** plan: undefined while there is no preview of this selection. */
export function Fields({
  plan,
  selection,
  onChange,
}: {
  plan: UndoJob | undefined;
  selection: Selection;
  onChange: (selection: Selection) => void;
}) {
  const changed = new Map(Object.entries(plan?.fields ?? {})),
    conflicts = new Map(Object.entries(plan?.in_conflict ?? {}));
  const byRows = [...changed].sort(([, a], [, b]) => b - a).map(([name]) => name);
  const offered = [...new Set([...selection.offered, ...byRows, ...conflicts.keys(), ...selection.unchecked])].filter(
    name => name === WHOLE_ROWS || isFieldName(name),
  );
  const change = (changes: Partial<Selection>): void => onChange({ ...selection, offered, ...changes });
  const check = (name: string, isOn: boolean): void =>
    change({ unchecked: [...selection.unchecked.filter(one => one !== name), ...(isOn ? [] : [name])] });
  const describe = (name: string): string => {
    if (!isChecked(name, selection)) return 'kept';
    if (!plan) return '…';
    return !changed.has(name) && conflicts.has(name) ? 'only conflicts' : plural(changed.get(name) ?? 0, 'row');
  };
  return (
    <section class="card stack tight">
      <header>
        <h2>Changes</h2>
        <span class="muted">current values are struck out</span>
      </header>
      {selection.written && (
        <p class="note">
          <span class="grow">
            Only the writes that set <code>{selection.written.field}</code> to{' '}
            <code>{selection.written.value_json}</code> are selected.
          </span>
          <button class="button" onClick={() => change({ written: undefined })}>
            All values
          </button>
        </p>
      )}
      <ul class="list undo-fields">
        {offered.map(name => {
          const example = plan?.returned.find(one => one.field === name);
          return (
            <li key={name}>
              <label class="check">
                <input
                  type="checkbox"
                  aria-label={name || 'whole rows'}
                  checked={isChecked(name, selection)}
                  disabled={selection.written !== undefined || isWithin(name, selection.unchecked)}
                  onChange={event => check(name, event.currentTarget.checked)}
                />
                <strong class="mono">{name || 'whole rows'}</strong>
                <span class="muted nowrap">{describe(name)}</span>
              </label>
              {example && (
                <div class="grow stack tight">
                  <FieldList
                    changes={[{ path: [`row ${JSON.stringify(example.key)}`], old: example.now, new: example.then }]}
                  />
                  {plan && !selection.written && (
                    <WrittenValues plan={plan} field={name} onSelect={written => change({ written })} />
                  )}
                </div>
              )}
            </li>
          );
        })}
        {changed.has(OTHER_FIELDS) && (
          <li class="muted">and {plural(changed.get(OTHER_FIELDS)!, 'change')} in other fields</li>
        )}
      </ul>
      <div class="row wrap">
        <Field label="From">
          <TimeInput value={selection.sinceMs} onChange={sinceMs => change({ sinceMs })} />
        </Field>
        <Field label="Until">
          <TimeInput value={selection.untilMs} onChange={untilMs => change({ untilMs })} />
        </Field>
        {(conflicts.has(WHOLE_ROWS) || changed.has(OTHER_FIELDS)) && (
          <Field label="Ignore another field">
            <input
              name="ignore"
              placeholder="Name, then Enter"
              onChange={({ currentTarget: input }) => {
                if (input.value) check(input.value, false);
                input.value = '';
              }}
            />
          </Field>
        )}
      </div>
    </section>
  );
}
