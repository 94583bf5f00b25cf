// The undo page of one query: a preview, the conflicts, and the button that runs the undo.
import { useRef, useState } from 'preact/hooks';
import { formatLine, plural, msOf, formatTime } from '../format';
import { Field, Meter, Pill, ErrorMessage } from '../components/controls';
import { FieldList } from '../components/document';
import { download } from '../components/download';
import { Drawer } from '../components/drawer';
import { Icon } from '../components/icons';
import { Progress, startJob, waitForJob, previewJob } from '../components/jobs';
import type { FieldSample, UndoJob } from '../reql/rows';
import { openBranch } from '../state/branch';
import { useQuery } from '../state/query';
import { href } from '../state/route';
import { closeDocument, openDocument, opened } from '../state/open_document';
import { conflictLines, loadUndos, sumOf, undoneQueries } from '../state/undos';
import { urlOf, labelOf } from '../state/writes';

const open = (table: string, key: unknown): void => {
  const [db = '', ...name] = table.split('.');
  openDocument({ db, table: name.join('.'), key });
};

function RowLink({ table, value }: { table: string; value: unknown }) {
  return (
    <button class="link mono" title={table} onClick={() => open(table, value)}>
      {JSON.stringify(value)}
    </button>
  );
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
      was {formatLine(before) || 'missing'}, the query set it to {formatLine(after) || 'nothing'}, now it is{' '}
      <strong>{formatLine(now) || 'missing'}</strong>
      {JSON.stringify(after) === JSON.stringify(now) && ' again, after other changes'}
    </>
  );
}

/** The fields that are reverted despite later writes: to their old value, or by their difference. */
interface Choices {
  overwrite: string[];
  delta: string[];
}

const isCounted = ({ before, after, now }: FieldSample): boolean =>
  [before, after, now].every(value => typeof value === 'number');

/** Fields that later writes changed. They are kept, unless the user chooses otherwise.
 *  plan: the conflicts before any choice. onChoose: undefined after the undo has run. */
function Conflicts({
  plan,
  remaining,
  choices,
  onChoose,
  onExport,
}: {
  plan: UndoJob;
  /** The preview with the current choices. */
  remaining?: UndoJob | undefined;
  choices: Choices;
  onChoose?: (choices: Choices) => void;
  onExport: () => void;
}) {
  const fields = Object.keys(plan.in_conflict);
  const outcomeOf = (field: string): string => {
    const left = remaining?.in_conflict[field] ?? 0;
    if (!onChoose) return 'kept';
    if (choices.overwrite.includes(field)) return 'will be overwritten';
    if (!choices.delta.includes(field)) return 'will be kept';
    return `the change will be subtracted${left ? `, except in ${plural(left, 'row')}` : ''}`;
  };
  if (!fields.length) return null;
  const of = (field: string): FieldSample[] => plan.conflicts.filter(one => one.field === field).slice(0, 5);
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
          <button class="link" onClick={onExport}>
            Download all conflicts
          </button>
        )}
      </header>
      <p class="muted">These values were changed again after the query, or would violate a constraint.</p>
      <ul class="list conflicts">
        {fields.map(field => (
          <li key={field}>
            <div class="row wrap apart">
              <strong class="mono">{field || 'the whole row'}</strong>
              <span class="muted">
                {plural(plan.in_conflict[field] ?? 0, 'row')}: {outcomeOf(field)}
              </span>
              {onChoose && !['', '...', '(schema)'].includes(field) && !field.startsWith('(unique index ') && (
                <span class="row wrap">
                  {choice(field, 'overwrite', 'Overwrite with the old value')}
                  {(choices.delta.includes(field) || of(field).some(isCounted)) &&
                    choice(field, 'delta', 'Counter: subtract the change')}
                </span>
              )}
            </div>
            {of(field).map(one => (
              <p key={JSON.stringify([one.table, one.key])}>
                <RowLink table={one.table} value={one.key} /> {describeConflict(one)}
              </p>
            ))}
          </li>
        ))}
      </ul>
    </section>
  );
}

/** Groups values by row, in their original order. */
function byRow(returned: FieldSample[]): FieldSample[][] {
  const rows = new Map<string, FieldSample[]>();
  for (const one of returned) {
    const name = JSON.stringify([one.table, one.key]);
    rows.set(name, [...(rows.get(name) ?? []), one]);
  }
  return [...rows.values()];
}

function Preview({ plan }: { plan: UndoJob }) {
  const rows = byRow(plan.returned),
    total = plan.changed + plan.inserted + plan.deleted;
  return total === 0 ? null : (
    <section class="card">
      <header>
        <h2>Preview</h2>
        <span class="muted">current values are struck out</span>
      </header>
      <ul class="list returned">
        {rows.map(([first, ...more]) => (
          <li key={JSON.stringify([first!.table, first!.key])}>
            <RowLink table={first!.table} value={first!.key} />
            <div class="grow">
              <FieldList
                changes={[first!, ...more].map(one => ({
                  path: [one.field || 'the whole row'],
                  old: one.now,
                  new: one.then,
                }))}
              />
            </div>
          </li>
        ))}
        {total > rows.length && <li class="muted">and {plural(total - rows.length, 'more row', 'more rows')}</li>}
      </ul>
    </section>
  );
}

const Fields = ({ fields }: { fields: Record<string, number> }) => (
  <div class="row wrap">
    {Object.entries(fields)
      .sort(([, a], [, b]) => b - a)
      .map(([field, rows]) => (
        <span class="pill" key={field}>
          <strong class="mono">{field || 'whole rows'}</strong> {plural(rows, 'row')}
        </span>
      ))}
  </div>
);

function describeUndo({ changed, inserted, deleted, unchanged, left_out: skipped }: UndoJob): string {
  const parts = [
    changed && `${plural(changed, 'row')} will be reverted`,
    inserted && `${plural(inserted, 'deleted row')} will be restored`,
    deleted && `${plural(deleted, 'inserted row')} will be deleted`,
  ].filter(Boolean);
  const left = sumOf(skipped);
  const rest = left ? ` ${plural(left, 'row')} of dropped tables ${left === 1 ? 'is' : 'are'} skipped.` : '';
  if (parts.length) return `${parts.join(', ')}. Later changes to other values are kept.${rest}`;
  return `There is nothing to undo${unchanged ? `: ${plural(unchanged, 'row')} ${unchanged === 1 ? 'is unchanged' : 'are unchanged'}` : ''}.${rest}`;
}

/** name: query IDs, separated by commas. */
export function UndoPage({ name }: { name: string }) {
  const [choices, setChoices] = useState<Choices>({ overwrite: [], delta: [] });
  const [progress, setProgress] = useState<UndoJob>();
  const [job, setJob] = useState<string>();
  const [done, setDone] = useState<UndoJob>();
  const [failure, setFailure] = useState<Error>();
  const [atomic, setAtomic] = useState<boolean | null>(null);
  const queries = name.split(',');
  const selection = { queries, ...(atomic !== null && { atomic }) };
  const request = { ...selection, ...choices };
  const { value, error, isLoading, reload } = useQuery(
    signal => previewJob<UndoJob>('undos', request, signal, setProgress),
    [request],
  );
  // A chosen field is no conflict any more, but its rows stay listed.
  const unresolved = useRef<UndoJob>(undefined);
  if (value && !choices.overwrite.length && !choices.delta.length) unresolved.current = value;
  useQuery(loadUndos, [done?.id]);
  const outcome = done ?? value;
  const earlier = queries.every(one => undoneQueries.value.has(one)) && undoneQueries.value.get(queries[0]!);
  const plan = value ?? (progress?.taken_back.length ? progress : undefined);
  const found = plan?.taken_back[0];
  const undone = plan?.taken_back ?? [];
  const total = value ? value.changed + value.inserted + value.deleted : 0;
  const runUndo = async (): Promise<void> => {
    setFailure(undefined);
    try {
      setJob(await startJob('undos', request));
    } catch (problem) {
      setFailure(problem as Error);
    }
  };
  const exportConflicts = async (): Promise<void> => {
    setFailure(undefined);
    try {
      const id = await startJob('undos', {
        ...(done ? request : selection),
        dry_run: true,
        keep_conflicts: true,
      });
      await waitForJob('undos', id);
      download(`conflicts-${name.replace(/[^\w.]/g, '-')}.jsonl`, await conflictLines(id), 'application/jsonl');
    } catch (problem) {
      setFailure(problem as Error);
    }
  };
  const onExport = (): void => void exportConflicts();
  return (
    <div class="page">
      <header class="stack tight">
        {openBranch === null ? <a href={href(['time'])}>‹ Time</a> : <a href={href(['explore'])}>‹ Explore</a>}
        <h1>
          {found ? (
            <>
              {labelOf(found.user)} wrote {plan.more_queries ? 'over ' : ''}
              {plural(
                undone.reduce((sum, one) => sum + one.rows, 0),
                'row',
              )}
            </>
          ) : (
            `Query ${name}`
          )}
        </h1>
        {found && (
          <p class="muted">
            {formatTime(Date.parse(found.time), true)}
            {found.address && `, from ${found.address}`}, {queries.length > 1 ? 'queries' : 'query'}{' '}
            {queries.join(', ')}
          </p>
        )}
        {found && (
          <pre class="wraps query">
            {[...new Set(undone.map(one => one.text || 'The query text was not recorded.'))].join('\n')}
          </pre>
        )}
      </header>
      {earlier && !done && (
        <p class="note">
          <Icon name="check" />
          <span class="grow">
            Undone by {earlier.requested_by}, {formatTime(msOf(earlier.finished), true)}.
          </span>
          {earlier.undo && <a href={urlOf(earlier.undo)}>View or reverse the undo</a>}
        </p>
      )}
      {value?.warnings.map(warning => (
        <p class="note" key={warning}>
          {warning}
        </p>
      ))}
      <ErrorMessage error={error ?? failure} />
      {job === undefined ? (
        <section class="card undo-summary" aria-live="polite" aria-busy={isLoading}>
          {value && !isLoading ? (
            <>
              <div class="grow stack tight">
                <p>{describeUndo(value)}</p>
                <Fields fields={value.fields} />
              </div>
              <button class="button main" disabled={!total} onClick={() => void runUndo()}>
                <Icon name="undo" size={16} />
                {total ? `Undo ${plural(total, 'row')}` : 'Undo'}
              </button>
            </>
          ) : (
            !error && (
              <div class="grow stack tight">
                <p class="muted">Reading its changes and later writes …</p>
                <Meter percent={progress?.percent ?? 0} label="Progress of the preview" />
              </div>
            )
          )}
        </section>
      ) : (
        <section class="card">
          <Progress<UndoJob>
            table="undos"
            id={job}
            onDone={received => {
              setDone(received);
              reload();
            }}
          />
          {done && (
            <p style={{ marginTop: '12px' }}>
              Done: {plural(done.changed + done.inserted + done.deleted, 'row')} reverted.{' '}
              {done.undo && <a href={urlOf(done.undo)}>View or reverse the undo</a>}
            </p>
          )}
        </section>
      )}
      {outcome?.kept && outcome.kept.length > 0 && (
        <p class="note">
          Atomic queries that are kept whole because a part of them conflicts: {outcome.kept.join(', ')}
          {outcome.more_kept ? ` and ${outcome.more_kept} more` : ''}.
        </p>
      )}
      {unresolved.current && !done && (
        <Conflicts
          plan={unresolved.current}
          remaining={value}
          choices={choices}
          onChoose={setChoices}
          onExport={onExport}
        />
      )}
      {done && <Conflicts plan={done} choices={choices} onExport={onExport} />}
      {value && !done && <Preview plan={value} />}
      {job === undefined && (
        <details class="card" open={error !== undefined || atomic !== null}>
          <summary>Options</summary>
          <Field
            label="Apply"
            hint="One step is all or nothing, and limited in size. Batches can divide an atomic query."
          >
            <select
              name="atomic"
              value={JSON.stringify(atomic)}
              onChange={event => setAtomic(JSON.parse(event.currentTarget.value) as boolean | null)}
            >
              <option value="null">Atomically if the query was atomic</option>
              <option value="true">Atomically, in one step</option>
              <option value="false">In batches</option>
            </select>
          </Field>
        </details>
      )}
      {plan?.taken_back.length ? null : !error && !isLoading && <Pill>not found</Pill>}
      {opened.value && <Drawer docRef={opened.value} onClose={closeDocument} onChanged={reload} />}
    </div>
  );
}
