// What a job has done when it has ended, also if it failed or was cancelled halfway, and the next step.
import { count, plural, seconds } from '../format';
import type {
  CutoverJob,
  DrillReport,
  ErasureJob,
  EventRow,
  JobDocument,
  RestoreJob,
  TaskJob,
  UndoJob,
} from '../reql/rows';
import { type Followed, dismiss } from '../state/jobs';
import { hrefNow } from '../state/route';
import { urlOf } from '../state/writes';
import { ErasureReport } from './erasure_report';
import { ErrorMessage, Notes } from './message';
import { UntouchedRows } from './selectors';

/** The time that a good drill needed for its slowest restore, without its checks. Undefined for other jobs. */
export function restoreSeconds(job: JobDocument | EventRow): number | undefined {
  const { task, result } = job as TaskJob;
  if (task !== 'drill' || job.error || !result) return undefined;
  return Math.max(0, ...Object.values(result).map(report => (report as Partial<DrillReport>).restore_seconds ?? 0));
}

/** What was selected and not done. A backup names its tables instead. */
function omissionsOf(job: JobDocument): string[] {
  const { incomplete = [] } = job as { incomplete?: string[] | Record<string, string> };
  return Array.isArray(incomplete) ? incomplete : Object.entries(incomplete).map(entry => entry.join(': '));
}

export const Omissions = ({ job }: { job: JobDocument }) => (
  <>
    <Notes texts={omissionsOf(job)} />
    <UntouchedRows of={job as RestoreJob} />
  </>
);

function failureOf({ end, job, problem }: Followed): Error | undefined {
  if (end === 'missing')
    return problem ?? new Error('The server does not list this job. It was not started, or has been cancelled.');
  if (end === 'cancelled') return new Error('The job was cancelled.');
  if (end !== 'failed') return undefined;
  const rest = omissionsOf(job!).reduce((text, omission) => text.replace(omission, ''), job!.error ?? '');
  return new Error(rest.trim() || 'The job is incomplete.');
}

/** A cancellation does not stop the batch that is being committed, which the job's row does not count yet. */
function Undone({ of: { id, end }, job }: { of: Followed; job: UndoJob }) {
  const rows = job.changed + job.inserted + job.deleted;
  return (
    <p>
      {end === 'successful' ? 'Done' : 'Not completed'}: {end === 'cancelled' && 'at least '}
      {plural(rows, 'row')} reverted.{' '}
      {job.undo && rows > 0 && (
        <a href={urlOf(job.undo)} onClick={() => dismiss(id)}>
          View or reverse the undo
        </a>
      )}
    </p>
  );
}

export function totalEffects({ effects = [] }: RestoreJob): Record<'inserted' | 'changed' | 'deleted', number> {
  const total = (kind: 'inserted' | 'changed' | 'deleted'): number => effects.reduce((sum, one) => sum + one[kind], 0);
  return { inserted: total('inserted'), changed: total('changed'), deleted: total('deleted') };
}

function Restored({ of: { id, end }, job }: { of: Followed; job: RestoreJob }) {
  const reversal = job.query && (
    <a href={urlOf(job.query)} onClick={() => dismiss(id)}>
      View or reverse the restore
    </a>
  );
  if (end !== 'successful' && !job.incomplete?.length)
    return job.rewritten && reversal ? (
      <p>The rows that it has written stay. {reversal}</p>
    ) : (
      <p>{job.into ? `What was written to ${job.into} stays.` : 'No table was replaced or created.'}</p>
    );
  return (
    <>
      {job.rewritten ? (
        <p>
          Rows:{' '}
          {Object.entries(totalEffects(job))
            .map(([kind, rows]) => `${count(rows)} ${kind}`)
            .join(', ')}
          . {reversal}
        </p>
      ) : (
        <p>
          {plural(job.restored.length, 'table')} restored{job.into && ` in ${job.into}`}.
        </p>
      )}
      {job.restored.map(name => (
        <a key={name} href={hrefNow(['data', ...name.split('.')])} onClick={() => dismiss(id)}>
          {name}
        </a>
      ))}
      <Notes texts={job.warnings} />
    </>
  );
}

function Result({ of: one, job }: { of: Followed; job: JobDocument }) {
  if (one.table === 'undos') return <Undone of={one} job={job as UndoJob} />;
  if (one.table === 'restores') return <Restored of={one} job={job as RestoreJob} />;
  if (one.table === 'erasures' && (one.end === 'successful' || omissionsOf(job).length))
    return <ErasureReport job={job as ErasureJob} keys={one.row.keys as unknown[] | undefined} />;
  if (one.end !== 'successful') return null;
  const { held_ms: heldMs = null } = job as CutoverJob,
    restoreS = restoreSeconds(job);
  if (restoreS !== undefined) return <p>The drill passed. The recovery took {seconds(restoreS)}.</p>;
  return (
    <p>
      Done in {seconds(job.seconds ?? 0)}.{heldMs !== null && ` Clients waited for ${count(heldMs)} ms.`}
    </p>
  );
}

export const Outcome = ({ of: one }: { of: Followed }) => (
  <div class="stack tight" role="status">
    <ErrorMessage error={failureOf(one)} />
    {one.job && <Result of={one} job={one.job} />}
    {one.job && <Omissions job={one.job} />}
  </div>
);
