// The fields that an undo would change, each with a box that selects it, and the period.
import { plural } from '../format';
import { Field } from '../components/form';
import { FieldList } from '../components/document';
import { iso } from '../components/strip';
import { TimeField } from '../components/timefield';
import type { UndoJob, WrittenValue } from '../reql/rows';

const WHOLE_ROWS = '',
  OTHER_FIELDS = '...';
const REMOVED = 'missing'; // in place of the JSON text of a written value

/** What the user has chosen on the undo page. It is in the URL, so that it survives a reload. */
export const EVERYTHING = {
  /** The boxes that there were at the user's last choice. */
  offered: [] as string[],
  unchecked: [] as string[],
  /** ISO 8601, or "" for no limit. */
  since: '',
  until: '',
  /** If set, only the writes that set this field to this JSON value. It overrides the boxes. */
  written: [] as [] | [field: string, json: string],
  overwrite: [] as string[],
  delta: [] as string[],
  /** As JSON. With null, it is atomic if the query was. */
  atomic: 'null',
};
export type Selection = typeof EVERYTHING;

const timeOf = (text: string): number | null => (text ? Date.parse(text) : null);
const textOf = (ms: number | null): string => (ms === null ? '' : iso(ms));

export const isWellFormed = ({ since, until, atomic }: Selection): boolean =>
  ![since, until].map(timeOf).includes(NaN) && ['null', 'true', 'false'].includes(atomic);

export const isFieldName = (name: string): boolean =>
  ![WHOLE_ROWS, OTHER_FIELDS, '(schema)'].includes(name) && !name.startsWith('(unique index ');

const isWithin = (name: string, parents: string[]): boolean => parents.some(one => one && name.startsWith(`${one}.`));

export const isChecked = (name: string, { unchecked, written }: Selection): boolean =>
  written.length ? name === written[0] : !unchecked.includes(name) && !isWithin(name, unchecked);

/** The fields of the job; undefined if nothing is selected. Only a list of fields can leave out whole rows. */
export function requestOf(selection: Selection): Record<string, unknown> | undefined {
  const { offered, unchecked, since, until, written, atomic } = selection;
  const [field, json] = written;
  const ignored = field ? [] : unchecked.filter(isFieldName);
  const only = field
    ? [field]
    : unchecked.includes(WHOLE_ROWS)
      ? offered.filter(name => isChecked(name, selection))
      : undefined;
  if (only?.length === 0) return undefined;
  return {
    ...(only && { only_fields: only }),
    ...(field && { value_json: json }),
    ...(ignored.length > 0 && { ignore_fields: ignored }),
    ...(atomic !== 'null' && { atomic: atomic === 'true' }),
    ...(since && { since }),
    ...(until && { until: iso(Date.parse(until) + 999) }), // the end of that second, since times are shown truncated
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
      {selection.written.length > 0 && (
        <p class="note">
          <span class="grow">
            Only the writes that set <code>{selection.written[0]}</code> to <code>{selection.written[1]}</code> are
            selected.
          </span>
          <button class="button" onClick={() => change({ written: [] })}>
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
                  disabled={selection.written.length > 0 || isWithin(name, selection.unchecked)}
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
                  {plan && !selection.written.length && (
                    <WrittenValues
                      plan={plan}
                      field={name}
                      onSelect={one => change({ written: [one.field, one.value_json] })}
                    />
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
      <div class="row wrap fields">
        <TimeField label="From" value={timeOf(selection.since)} onChange={ms => change({ since: textOf(ms) })} />
        <TimeField label="Until" value={timeOf(selection.until)} onChange={ms => change({ until: textOf(ms) })} />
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
