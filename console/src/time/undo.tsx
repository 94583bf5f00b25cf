// The undo page of a query or shape: what would change, the conflicts, and the button that runs the undo.
import { useRef, useState } from 'preact/hooks';
import { ActionButton } from '../components/action';
import { JobView, useJobAt } from '../components/jobs';
import { search } from '../components/log_search';
import { ErrorMessage, Notes } from '../components/message';
import { Omissions } from '../components/outcomes';
import { SelectorInput, Tags } from '../components/selectors';
import { iso } from '../components/strip';
import { plural, msOf, formatTime } from '../format';
import { Meter } from '../components/controls';
import { SelectField, useForm } from '../components/form';
import { download } from '../components/download';
import { Drawer } from '../components/drawer';
import { Icon } from '../components/icons';
import type { UndoJob, UndoneQuery, WritesReport } from '../reql/rows';
import type { Action } from '../state/actions';
import { openBranch } from '../state/branch';
import { dismiss, previewJob } from '../state/jobs';
import { ON_REQUEST, useQuery } from '../state/query';
import { href, objectParam, setObjectParam } from '../state/route';
import { closeDocument, opened } from '../state/open_document';
import { listOf, paramsOf, tagsOf, whereOf } from '../state/selectors';
import { conflictLines, loadUndos, sumOf, undoOf } from '../state/undos';
import { SELECTED, describeAddresses, isErasure, labelOf, urlOf } from '../state/writes';
import { type ConflictList, Conflicts, withChosen } from './undo_conflicts';
import { EVERYTHING, Fields, type Selection, isChecked, isWellFormed, requestOf } from './undo_fields';
import { SampleRows } from './undo_rows';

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

const SELECTION = 'selection';

const SKIP_REASONS: Record<string, string> = {
  inserted: 'that the queries inserted. Such rows keep the values with which they were inserted',
  deleted: 'that the queries deleted',
  other_value: 'in which the queries wrote another value',
  moved_item: 'whose array gained, lost or replaced items',
};

/** Accounts for what the undo leaves. */
function omissionsOf(job: UndoJob): string[] {
  const skips = (label: string, counts: Record<string, number>): string[] =>
    Object.entries(counts).map(
      ([reason, rows]) => `${label}: ${plural(rows, 'row')} ${SKIP_REASONS[reason] ?? reason}.`,
    );
  const restore = job.equivalent_restore;
  return [
    ...(restore
      ? [
          `Nobody has written to ${restore.table} since, so a restore gives the same rows, often sooner: ` +
            `\`rewinddb restore --to ${restore.to} --table ${restore.table} --replace\``,
        ]
      : []),
    ...job.warnings,
    ...skips('Skipped', job.skipped),
    ...skips('Among the reverted', job.partly_skipped),
    ...Object.entries(job.counters ?? {}).map(
      ([field, rows]) =>
        `${plural(rows, 'row')} not reverted in ${field}, because later writes returned it to its old value.`,
    ),
    ...Object.entries({ before: job.writes_before, after: job.writes_after }).flatMap(([side, writes]) =>
      writes?.searched_to && !writes.rows
        ? `The log ${side} ${formatTime(Date.parse(writes.searched_to), true)} was not fully searched for other writes of this shape.`
        : [],
    ),
  ];
}

/** Returns a preview with the request that carries it out. That has the period as the server fixed it for the preview. */
async function previewUndo(
  request: Record<string, unknown>,
  signal: AbortSignal,
  onProgress: (job: UndoJob) => void,
): Promise<UndoJob & { request: Record<string, unknown> }> {
  const job = await previewJob<UndoJob>('undos', request, signal, onProgress);
  const period = Object.entries({ since: job.since, until: job.until }).flatMap(([name, time]) =>
    time ? [[name, new Date(Math.round(msOf(time)!)).toISOString()] as const] : [],
  );
  return { ...job, request: { ...request, ...Object.fromEntries(period) } };
}

/** An undo does not report the tags of its queries, so they are looked up in the query history. */
function useTagsOf(one: UndoneQuery | undefined): Record<string, string> | undefined {
  const key = one &&
    openBranch === null && [iso(Date.parse(one.time) - 1), iso(Date.parse(one.until) + 1), { each: true }];
  const { value } = useQuery(
    async signal => (key ? search<WritesReport>('writes', key, signal) : undefined),
    [key],
    ON_REQUEST,
  );
  return value?.writes.find(write => write.query === one!.query)?.tags;
}

/** name: query IDs, separated by commas, or SELECTED. The URL's selectors narrow either. */
export function UndoPage({ name }: { name: string }) {
  const selected = objectParam(SELECTION, EVERYTHING);
  if (selected && isWellFormed(selected)) return <Undo name={name} selected={selected} />;
  return (
    <div class="page">
      <ErrorMessage error={new Error('The selection in this URL is malformed.')} />
    </div>
  );
}

function Undo({ name, selected }: { name: string; selected: Selection }) {
  const [progress, setProgress] = useState<UndoJob>();
  const form = useForm();
  const queries = name === SELECTED ? [] : name.split(',');
  const params = paramsOf('since', 'user', 'tables', 'where', 'tags');
  const { where, tags, tables, ...origin } = params;
  const place = `undo ${name} ${JSON.stringify(params)}`;
  const job = useJobAt(place);
  const done = job?.end && (job.job as UndoJob | undefined);
  const choices = { overwrite: selected.overwrite, delta: selected.delta };
  const select = (changes: Partial<Selection>): void => {
    const next = { ...selected, ...changes };
    const kept = (fields: string[]): string[] => fields.filter(field => isChecked(field, next));
    setObjectParam(SELECTION, EVERYTHING, { ...next, overwrite: kept(next.overwrite), delta: kept(next.delta) });
  };
  const narrowing = queries.length || where || tags ? requestOf(selected) : undefined;
  const selection = () => ({
    ...(queries.length ? { queries } : { since: '-1h', ...origin }),
    ...(tables && { tables: listOf(tables) }),
    ...whereOf(where),
    ...tagsOf(tags),
    ...narrowing,
  });
  const { value, error, isLoading, reload } = useQuery(
    async signal => (job ? undefined : narrowing && previewUndo({ ...selection(), ...choices }, signal, setProgress)),
    [params, narrowing, choices, job?.id],
    ON_REQUEST,
  );
  const unresolved = useRef<ConflictList>(undefined);
  if (value) unresolved.current = withChosen(value, unresolved.current, choices);
  useQuery(loadUndos, []);
  const outcome = done ?? value;

  const known = useRef<UndoJob>(undefined); // keeps the heading in place while the preview is renewed
  const plan = (known.current =
    value ?? [job?.job as UndoJob | undefined, progress].find(one => one?.taken_back.length) ?? known.current);
  const found = plan?.taken_back[0];
  const undone = plan?.taken_back ?? [];
  const ownTags = useTagsOf(undone.length === 1 && found!.queries === 1 ? found : undefined);
  const undos = queries.length
    ? undone.map(one => undoOf({ ...one, query: queries.length === 1 ? name : one.query, tags: ownTags }))
    : [];
  const earlier = undos.every(Boolean) && undos[0];
  const total = value ? value.changed + value.inserted + value.deleted : 0;
  const onExport: Action = async writer => {
    const row = { ...selection(), ...(done && choices), dry_run: true, keep_conflicts: true };
    const { id } = await writer.finish({ table: 'undos', title: 'List of conflicts', row });
    download(`conflicts-${name.replace(/[^\w.]/g, '-')}.jsonl`, await conflictLines(id), 'application/jsonl');
  };
  return (
    <div class="page" {...form.props}>
      <header class="stack tight">
        {openBranch === null ? <a href={href(['time'])}>‹ Time</a> : <a href={href(['explore'])}>‹ Explore</a>}
        <h1>
          {found ? (
            <>
              {[...new Set(undone.map(one => labelOf(one.user)))].join(', ')} wrote {plan.more_queries ? 'over ' : ''}
              {plural(
                undone.reduce((sum, one) => sum + one.rows, 0),
                'row',
              )}
            </>
          ) : queries.length ? (
            `Query ${name}`
          ) : (
            'Undo matching writes'
          )}
        </h1>
        {found && queries.length === 0 && (
          <p class="muted">
            All matching writes since {formatTime(msOf(plan.since), true)}
            {plan.user && `, by ${plan.user}`}
            {tables && `, to ${tables}`}
          </p>
        )}
        {found && queries.length > 0 && (
          <p class="muted">
            {formatTime(Date.parse(found.time), true)}
            {found.queries > 1 && ` to ${formatTime(Date.parse(found.until), true)}`}
            {describeAddresses(found) && `, from ${describeAddresses(found)}`},{' '}
            {queries.length > 1 || found.queries > 1 ? 'queries' : 'query'} {queries.join(', ')}
          </p>
        )}
        {found && (
          <pre class="wraps query">
            {[...new Set(undone.map(one => one.text || 'The query text was not recorded.'))].join('\n')}
          </pre>
        )}
        {found && <Tags of={ownTags ?? plan.tags} />}
      </header>
      {job === undefined && (
        <div class="row wrap selectors">
          <span class="muted">Only</span>
          <SelectorInput name="where" />
          <SelectorInput name="tags" />
        </div>
      )}
      {earlier && !job && (
        <p class="note">
          <Icon name="check" />
          <span class="grow">
            Undone by {earlier.requested_by}, {formatTime(msOf(earlier.finished), true)}.
          </span>
          {earlier.undo && <a href={urlOf(earlier.undo)}>View or reverse the undo</a>}
        </p>
      )}
      {undone.some(isErasure) && <p class="note">Erasures are final: no undo or restore returns the erased rows.</p>}
      {outcome && <Notes texts={omissionsOf(outcome)} />}
      {value && <Omissions job={value} />}
      {form.isValid && <ErrorMessage error={error} />}
      {job === undefined ? (
        <section class="card undo-summary" aria-live="polite" aria-busy={isLoading}>
          {!form.isValid ? (
            <p class="bad">Correct or clear the marked field. Until then, nothing can be undone.</p>
          ) : value && !isLoading ? (
            <>
              <p class="grow">{describeUndo(value)}</p>
              <ActionButton
                class="button main"
                disabled={!total}
                action={writer => writer.start({ table: 'undos', title: 'Undo', row: value.request, place })}
              >
                <Icon name="undo" size={16} />
                {total ? `Undo ${plural(total, 'row')}` : 'Undo'}
              </ActionButton>
            </>
          ) : error || !narrowing ? (
            <p class="muted">{error ? 'There is no preview.' : 'Select something to undo.'}</p>
          ) : (
            <div class="grow stack tight">
              <p class="muted">Reading its changes and later writes …</p>
              <Meter percent={progress?.percent ?? 0} label="Progress of the preview" />
              <a href={href(['time'])}>Cancel</a>
            </div>
          )}
        </section>
      ) : (
        <section class="card stack tight">
          <JobView of={job} />
          {job.end && job.end !== 'successful' && (
            <div>
              <button class="button" onClick={() => dismiss(job.id)}>
                Preview the rest
              </button>
            </div>
          )}
        </section>
      )}
      {job === undefined && <Fields plan={value} selection={selected} onChange={select} />}
      {outcome?.kept && outcome.kept.length > 0 && (
        <p class="note">
          Atomic queries that are kept whole because a part of them conflicts: {outcome.kept.join(', ')}
          {outcome.more_kept ? ` and ${outcome.more_kept} more` : ''}.
        </p>
      )}
      {unresolved.current && narrowing && job === undefined && (
        <Conflicts
          plan={unresolved.current}
          remaining={value}
          choices={choices}
          onChoose={select}
          onExport={onExport}
        />
      )}
      {done && <Conflicts plan={done} choices={choices} onExport={onExport} />}
      {value && !done && <SampleRows plan={value} />}
      {job === undefined && (
        <details class="card" open={(form.isValid && error !== undefined) || selected.atomic !== 'null'}>
          <summary>Options</summary>
          <SelectField
            label="Apply"
            hint="One step is all or nothing, and limited in size. Batches can divide an atomic query."
            name="atomic"
            options={[
              ['null', 'Atomically if the query was atomic'],
              ['true', 'Atomically, in one step'],
              ['false', 'In batches'],
            ]}
            value={selected.atomic}
            onChange={atomic => select({ atomic })}
          />
        </details>
      )}
      {opened.value && <Drawer docRef={opened.value} onClose={closeDocument} onChanged={reload} />}
    </div>
  );
}
