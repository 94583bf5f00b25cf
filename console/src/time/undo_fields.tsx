// The fields that an undo would change, each with a box that selects it, and the period.
import { plural } from '../format';
import { Field } from '../components/controls';
import { FieldList } from '../components/document';
import { iso } from '../components/strip';
import { TimeInput } from '../components/timefield';
import type { UndoJob } from '../reql/rows';

const WHOLE_ROWS = '',
  OTHER_FIELDS = '...';

export interface Selection {
  /** The boxes that there were at the user's last choice. */
  offered: string[];
  unchecked: string[];
  sinceMs: number | null;
  untilMs: number | null;
}

export const EVERYTHING: Selection = { offered: [], unchecked: [], sinceMs: null, untilMs: null };

export const isFieldName = (name: string): boolean =>
  ![WHOLE_ROWS, OTHER_FIELDS, '(schema)'].includes(name) && !name.startsWith('(unique index ');

const isWithin = (name: string, parents: string[]): boolean => parents.some(one => one && name.startsWith(`${one}.`));

export const isChecked = (name: string, { unchecked }: Selection): boolean =>
  !unchecked.includes(name) && !isWithin(name, unchecked);

/** The fields of the job; undefined if nothing is selected. Only a list of fields can leave out whole rows. */
export function requestOf(selection: Selection): Record<string, unknown> | undefined {
  const { offered, unchecked, sinceMs, untilMs } = selection;
  const ignored = unchecked.filter(isFieldName);
  const only = unchecked.includes(WHOLE_ROWS) ? offered.filter(name => isChecked(name, selection)) : undefined;
  if (only?.length === 0) return undefined;
  return {
    ...(only && { only_fields: only }),
    ...(ignored.length > 0 && { ignore_fields: ignored }),
    ...(sinceMs !== null && { since: iso(sinceMs) }),
    ...(untilMs !== null && { until: iso(untilMs + 999) }), // the end of that second, since times are shown truncated
  };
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
                  disabled={isWithin(name, selection.unchecked)}
                  onChange={event => check(name, event.currentTarget.checked)}
                />
                <strong class="mono">{name || 'whole rows'}</strong>
                <span class="muted nowrap">{describe(name)}</span>
              </label>
              {example && (
                <div class="grow">
                  <FieldList
                    changes={[{ path: [`row ${JSON.stringify(example.key)}`], old: example.now, new: example.then }]}
                  />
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
