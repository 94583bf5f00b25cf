// What one query wrote, and taking it back: the preview is there before one asks, and the button does just that.
import { useState } from 'preact/hooks';
import { inLine, many, msOf, when } from '../format';
import { Meter, Pill, Trouble } from '../parts/controls';
import { FieldList } from '../parts/document';
import { download } from '../parts/download';
import { Drawer } from '../parts/drawer';
import { Icon } from '../parts/icons';
import { Progress, begin, finished, planned } from '../parts/jobs';
import { useAsked } from '../state/asked';
import { href } from '../state/moment';
import { closeDocument, openDocument, opened } from '../state/opened';
import { type Conflict, type Returned, type Undo, conflictLines, sumOf, takenBack } from '../state/undos';
import { addressOf, nameOf } from '../state/writes';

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

/** What became of a value since the query. */
function fate({ field, before, after, now }: Conflict) {
  if (field === '') {
    if (now === undefined) return after === undefined ? 'was inserted and deleted again' : 'was deleted';
    return before === undefined ? 'was changed' : 'was inserted again';
  }
  return (
    <>
      was {inLine(before) || 'not there'}, the query made it {inLine(after) || 'nothing'}, now it is{' '}
      <strong>{inLine(now) || 'gone'}</strong>
      {JSON.stringify(after) === JSON.stringify(now) && ' again, after other changes'}
    </>
  );
}

/** The fields that are reverted despite later writes: to their old value, or by their difference. */
interface Choices {
  overwrite: string[];
  delta: string[];
}

const isCounted = ({ before, after, now }: Conflict): boolean =>
  [before, after, now].every(value => typeof value === 'number');

/** Fields that later writes changed. They stay, unless the user chooses otherwise. onChoose: not given afterwards. */
function Conflicts({
  plan,
  choices,
  onChoose,
  onExport,
}: {
  plan: Undo;
  choices: Choices;
  onChoose?: (choices: Choices) => void;
  onExport: () => void;
}) {
  const chosen = onChoose ? [...choices.overwrite, ...choices.delta] : [];
  const fields = [...new Set([...chosen, ...Object.keys(plan.in_conflict)])];
  if (!fields.length) return null;
  const of = (field: string): Conflict[] => plan.conflicts.filter(one => one.field === field).slice(0, 5);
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
        <h2>Changed again since</h2>
        {sumOf(plan.in_conflict) > 0 && (
          <button class="link" onClick={onExport}>
            Download all conflicts
          </button>
        )}
      </header>
      <p class="quiet">Somebody has changed these values after the query. They stay as they are now.</p>
      <ul class="list conflicts">
        {fields.map(field => (
          <li key={field}>
            <div class="row wrap apart">
              <strong class="mono">{field || 'the whole row'}</strong>
              <span class="quiet">{many(plan.in_conflict[field] ?? 0, 'row')}</span>
              {onChoose && field !== '' && field !== '...' && (
                <span class="row wrap">
                  {choice(field, 'overwrite', 'Old value here, too')}
                  {(choices.delta.includes(field) || of(field).some(isCounted)) &&
                    choice(field, 'delta', 'A counter: subtract the change')}
                </span>
              )}
            </div>
            {of(field).map(one => (
              <p key={JSON.stringify([one.table, one.key])}>
                <RowLink table={one.table} value={one.key} /> {fate(one)}
              </p>
            ))}
          </li>
        ))}
      </ul>
    </section>
  );
}

/** By row, in the order in which they came. */
function byRow(returned: Returned[]): Returned[][] {
  const rows = new Map<string, Returned[]>();
  for (const one of returned) {
    const name = JSON.stringify([one.table, one.key]);
    rows.set(name, [...(rows.get(name) ?? []), one]);
  }
  return [...rows.values()];
}

function Preview({ plan }: { plan: Undo }) {
  const rows = byRow(plan.returned),
    total = plan.changed + plan.inserted + plan.deleted;
  return total === 0 ? null : (
    <section class="card">
      <header>
        <h2>What comes back</h2>
        <span class="quiet">struck out: what is there now</span>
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
        {total > rows.length && <li class="quiet">and {many(total - rows.length, 'more row', 'more rows')}</li>}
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
          <strong class="mono">{field || 'whole rows'}</strong> {many(rows, 'row')}
        </span>
      ))}
  </div>
);

function said({ changed, inserted, deleted, unchanged, left_out: gone }: Undo): string {
  const parts = [
    changed && `${many(changed, 'row')} ${changed === 1 ? 'gets its' : 'get their'} old values`,
    inserted && `${many(inserted, 'deleted row')} ${inserted === 1 ? 'comes' : 'come'} back`,
    deleted && `${many(deleted, 'row')} that it inserted ${deleted === 1 ? 'goes' : 'go'}`,
  ].filter(Boolean);
  const left = sumOf(gone);
  const rest = left ? ` ${many(left, 'row')} of dropped tables ${left === 1 ? 'is' : 'are'} left out.` : '';
  if (parts.length) return `${parts.join(', ')}. What others have changed since stays.${rest}`;
  return `Nothing is left to take back${unchanged ? `: ${many(unchanged, 'row')} ${unchanged === 1 ? 'stays as it is' : 'stay as they are'}` : ''}.${rest}`;
}

/** name: of the query, as the server gives it. */
export function QueryPage({ name }: { name: string }) {
  const [choices, setChoices] = useState<Choices>({ overwrite: [], delta: [] });
  const [heard, setHeard] = useState<Undo>();
  const [job, setJob] = useState<string>();
  const [done, setDone] = useState<Undo>();
  const [failure, setFailure] = useState<Error>();
  const order = { queries: [name], ...choices };
  const { value, error, isLoading, reload } = useAsked(
    signal => planned<Undo>('undos', order, signal, setHeard),
    [order],
  );
  const earlier = takenBack.value.get(name);
  const plan = value ?? (heard?.taken_back.length ? heard : undefined);
  const found = plan?.taken_back[0];
  const total = value ? value.changed + value.inserted + value.deleted : 0;
  const takeBack = async (): Promise<void> => {
    setFailure(undefined);
    try {
      setJob(await begin('undos', order));
    } catch (trouble) {
      setFailure(trouble as Error);
    }
  };
  const exportConflicts = async (): Promise<void> => {
    setFailure(undefined);
    try {
      const id = await begin('undos', { ...order, dry_run: true, keep_conflicts: true });
      await finished('undos', id);
      download(`conflicts-${name.replace(/[^\w.]/g, '-')}.jsonl`, await conflictLines(id), 'application/jsonl');
    } catch (trouble) {
      setFailure(trouble as Error);
    }
  };
  const onExport = (): void => void exportConflicts();
  return (
    <div class="page">
      <header class="stack tight">
        <a href={href(['time'])}>‹ Time</a>
        <h1>
          {found ? (
            <>
              {nameOf(found.user)} wrote {many(found.rows, 'row')}
            </>
          ) : (
            `Query ${name}`
          )}
        </h1>
        {found && (
          <p class="quiet">
            {when(Date.parse(found.time), true)}
            {found.address && `, from ${found.address}`}, query {name}
          </p>
        )}
        {found && <pre class="wraps query">{found.text || 'The log does not tell what it was.'}</pre>}
      </header>
      {earlier && !done && (
        <p class="note">
          <Icon name="check" />
          <span class="grow">
            {earlier.requested_by} has taken it back {when(msOf(earlier.finished), true)}.
          </span>
          {earlier.undo && <a href={addressOf(earlier.undo)}>See that, or take it back</a>}
        </p>
      )}
      {value?.warnings.map(warning => (
        <p class="note" key={warning}>
          {warning}
        </p>
      ))}
      <Trouble error={error ?? failure} />
      {job === undefined ? (
        <section class="card takes-back" aria-live="polite" aria-busy={isLoading}>
          {value && !isLoading ? (
            <>
              <div class="grow stack tight">
                <p>{said(value)}</p>
                <Fields fields={value.fields} />
              </div>
              <button class="button main" disabled={!total} onClick={() => void takeBack()}>
                <Icon name="undo" size={16} />
                {total ? `Take back ${many(total, 'row')}` : 'Take back'}
              </button>
            </>
          ) : (
            !error && (
              <div class="grow stack tight">
                <p class="quiet">Looking at what it changed, and what was changed since …</p>
                <Meter percent={heard?.percent ?? 0} label="Looking" />
              </div>
            )
          )}
        </section>
      ) : (
        <section class="card">
          <Progress<Undo>
            table="undos"
            id={job}
            onDone={told => {
              setDone(told);
              reload();
            }}
          />
          {done && (
            <p style={{ marginTop: '12px' }}>
              Done: {many(done.changed + done.inserted + done.deleted, 'row is as it was', 'rows are as they were')}.{' '}
              {done.undo && <a href={addressOf(done.undo)}>See it, or take it back</a>}
            </p>
          )}
        </section>
      )}
      {value && !done && <Conflicts plan={value} choices={choices} onChoose={setChoices} onExport={onExport} />}
      {done && <Conflicts plan={done} choices={choices} onExport={onExport} />}
      {value && !done && <Preview plan={value} />}
      {plan?.taken_back.length ? null : !error && !isLoading && <Pill>not found</Pill>}
      {opened.value && <Drawer place={opened.value} onClose={closeDocument} onChanged={reload} />}
    </div>
  );
}
