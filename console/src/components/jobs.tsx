// Shows a job's progress, and then what it has done.
import { useEffect } from 'preact/hooks';
import { plural } from '../format';
import { type Followed, dismiss, followed, shownPlaces } from '../state/jobs';
import { ActionButton } from './action';
import { Dialog, Meter } from './controls';
import { ErrorMessage } from './message';
import { Outcome } from './outcomes';

export function JobView({ of: one }: { of: Followed }) {
  const { job, problem } = one;
  if (one.end) return <Outcome of={one} />;
  return (
    <div class="stack tight" role="status">
      <div class="row apart">
        <span>{job?.phase ?? job?.state ?? 'Starting'}</span>
        <span class="muted">
          {job?.rows ? `${plural(job.rows, 'row')}, ` : ''}
          {Math.round(job?.percent ?? 0)} %
        </span>
      </div>
      <Meter percent={job?.percent ?? 0} label="Progress" />
      <ErrorMessage error={problem && new Error(`${problem.message} The job may be going on. Retrying …`)} />
      {job && (
        <div>
          <ActionButton action={writer => writer.cancel(one.table, one.id)}>Cancel the job</ActionButton>
        </div>
      )}
    </div>
  );
}

export function JobDialog() {
  const one = followed.value.findLast(({ hasDialog }) => hasDialog);
  if (one === undefined) return null;
  return (
    <Dialog key={one.id} title={one.title} onClose={() => dismiss(one.id)}>
      <JobView of={one} />
    </Dialog>
  );
}

/** Returns the job of a place, which the caller has to show. Its outcome is dismissed when the place is left. */
export function useJobAt(place: string): Followed | undefined {
  const find = () => followed.value.find(one => one.place === place);
  useEffect(() => {
    shownPlaces.add(place);
    return () => {
      shownPlaces.delete(place);
      const left = find();
      if (left) dismiss(left.id);
    };
  }, [place]);
  return find();
}
