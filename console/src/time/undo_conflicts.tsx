// The conflicts of an undo, and the choice to revert them anyway.
import { ActionButton } from '../components/action';
import { formatCompared, plural } from '../format';
import type { FieldSample, UndoJob } from '../reql/rows';
import type { Action } from '../state/actions';
import { sumOf } from '../state/undos';
import { isFieldName } from './undo_fields';
import { RowLink } from './undo_rows';

export type ConflictList = Pick<UndoJob, 'in_conflict' | 'conflicts'>;

/** A chosen field is no conflict any more, but stays listed as the `earlier` preview had it. */
export function withChosen(plan: ConflictList, earlier: ConflictList | undefined, choices: Choices): ConflictList {
  if (!earlier) return plan;
  const isChosen = (field: string): boolean => [...choices.overwrite, ...choices.delta].includes(field);
  const chosen = Object.entries(earlier.in_conflict).filter(([field]) => isChosen(field));
  return {
    in_conflict: { ...plan.in_conflict, ...Object.fromEntries(chosen) },
    conflicts: [
      ...plan.conflicts.filter(one => !isChosen(one.field)),
      ...earlier.conflicts.filter(one => isChosen(one.field)),
    ],
  };
}

/** Describes how a value has changed since the query. */
function describeConflict({ table, field, before, after, now, holder }: FieldSample) {
  if (holder !== undefined)
    return (
      <>
        would have the same key as <RowLink table={table} value={holder} />
      </>
    );
  if (field === '(schema)') return "would not match the table's schema";
  if (field === '') {
    if (now === undefined) return after === undefined ? 'was inserted and deleted again' : 'was deleted';
    return before === undefined ? 'was changed' : 'was inserted again';
  }
  return (
    <>
      was {formatCompared(before, after) || 'missing'}, the query set it to {formatCompared(after, before) || 'nothing'}
      , now it is <strong>{formatCompared(now, undefined) || 'missing'}</strong>
      {JSON.stringify(after) === JSON.stringify(now) && ' again, after other changes'}
    </>
  );
}

/** The fields that are reverted despite later writes: to their old value, or by their difference. */
export interface Choices {
  overwrite: string[];
  delta: string[];
}

const isCounted = ({ before, after, now }: FieldSample): boolean =>
  [before, after, now].every(value => typeof value === 'number');

/** Fields that later writes changed. They are kept, unless the user chooses otherwise.
 *  plan: the conflicts before any choice. onChoose: undefined after the undo has run. */
export function Conflicts({
  plan,
  remaining,
  choices,
  onChoose,
  onExport,
}: {
  plan: ConflictList;
  /** The preview with the current choices. */
  remaining?: UndoJob | undefined;
  choices: Choices;
  onChoose?: (choices: Choices) => void;
  onExport: Action;
}) {
  // After a reload, only the URL knows of a chosen field, which is no conflict any more.
  const chosen = onChoose ? [...choices.overwrite, ...choices.delta] : [];
  const fields = [...new Set([...Object.keys(plan.in_conflict), ...chosen])].sort();
  const outcomeOf = (field: string): string => {
    const left = remaining?.in_conflict[field] ?? 0;
    if (!onChoose) return 'kept';
    if (choices.overwrite.includes(field)) return 'will be overwritten';
    if (!choices.delta.includes(field)) return 'will be kept';
    return `the change will be subtracted${left ? `, except in ${plural(left, 'row')}` : ''}`;
  };
  if (!fields.length) return null;
  const of = (field: string): FieldSample[] => plan.conflicts.filter(one => one.field === field).slice(0, 3);
  const choice = (field: string, kind: keyof Choices, label: string) => (
    <label class="check">
      <input
        type="checkbox"
        name={kind}
        checked={choices[kind].includes(field)}
        onChange={event => {
          const next = {
            overwrite: choices.overwrite.filter(one => one !== field),
            delta: choices.delta.filter(one => one !== field),
          };
          if (event.currentTarget.checked) next[kind].push(field);
          onChoose!(next);
        }}
      />
      {label}
    </label>
  );
  return (
    <section class="card">
      <header>
        <h2>Conflicts</h2>
        {sumOf(plan.in_conflict) > 0 && (
          <ActionButton class="link" action={onExport}>
            Download all conflicts
          </ActionButton>
        )}
      </header>
      <p class="muted">These values were changed again after the query, or would violate a constraint.</p>
      <ul class="list conflicts">
        {fields.map(field => (
          <li key={field}>
            <div class="row wrap apart">
              <strong class="mono">{field || 'the whole row'}</strong>
              <span class="muted">
                {field in plan.in_conflict && `${plural(plan.in_conflict[field]!, 'row')}: `}
                {outcomeOf(field)}
              </span>
              {onChoose && isFieldName(field) && (
                <span class="row wrap">
                  {choice(field, 'overwrite', 'Overwrite with the old value')}
                  {(choices.delta.includes(field) || of(field).some(isCounted)) &&
                    choice(field, 'delta', 'Counter: subtract the change')}
                </span>
              )}
            </div>
            {of(field).map(one => (
              <p key={JSON.stringify([one.table, one.key])}>
                <RowLink
                  table={one.table}
                  value={one.key}
                  hasTable={plan.conflicts.some(other => other.table !== one.table)}
                />{' '}
                {describeConflict(one)}
              </p>
            ))}
          </li>
        ))}
      </ul>
    </section>
  );
}
