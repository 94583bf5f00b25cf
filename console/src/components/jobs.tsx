// Starts server jobs, waits for them and shows their progress.
import { useEffect, useState } from 'preact/hooks';
import { plural, seconds } from '../format';
import type { JobDocument } from '../reql/rows';
import { system } from '../reql/terms';
import { refreshActivity } from '../state/activity';
import { refresh } from '../state/server';
import { fetchNow, write } from '../state/session';
import { Meter, ErrorMessage, notifyError } from './controls';

export type JobTable = 'backups' | 'backup_tasks' | 'restores' | 'undos' | 'cut_overs' | 'erasures';
const POLL_MS = 600;

/** Starts a job and returns its ID. */
export async function startJob(table: JobTable, row: Record<string, unknown>): Promise<string> {
  const response = await write<{ generated_keys: string[] }>(system(table).insert(row));
  refresh();
  return response.generated_keys[0]!;
}

/** Polls a job until it ends and returns its row. Throws if it fails or `signal` is aborted. */
export async function waitForJob<T extends JobDocument>(
  table: JobTable,
  id: string,
  onProgress?: (job: T) => void,
  signal?: AbortSignal,
): Promise<T> {
  for (;;) {
    const job = await fetchNow<T | null>(system(table).get(id), {}, signal);
    if (job === null) throw new Error('The job was cancelled.');
    onProgress?.(job);
    if (job.state === 'failed') throw new Error(job.error ?? 'The job failed.');
    if (job.state === 'successful') {
      refresh();
      refreshActivity();
      return job;
    }
    await new Promise(done => setTimeout(done, POLL_MS));
    signal?.throwIfAborted();
  }
}

const DEBOUNCE_MS = 400;
const MAX_RETRY_WAIT_MS = 60_000;

/** Runs a job as a dry run, deletes its row, and returns the result with the time of completion. The start is
 *  debounced. */
export async function previewJob<T extends JobDocument>(
  table: JobTable,
  request: Record<string, unknown>,
  signal: AbortSignal,
  onProgress?: (job: T) => void,
): Promise<T & { at: number }> {
  await new Promise(done => setTimeout(done, DEBOUNCE_MS));
  signal.throwIfAborted();
  const id = await startJob(table, { ...request, dry_run: true });
  try {
    return { ...(await waitForJob<T>(table, id, onProgress, signal)), at: Date.now() };
  } finally {
    void deleteDryRun(table, id);
  }
}

/** Deletes the row of a dry run in the background, with retries. A final failure is shown as a toast. */
async function deleteDryRun(table: JobTable, id: string): Promise<void> {
  for (let waitMs = POLL_MS; ; waitMs *= 2) {
    try {
      await write(system(table).get(id).delete());
      return;
    } catch (error) {
      if (waitMs > MAX_RETRY_WAIT_MS) return notifyError(error);
    }
    await new Promise(done => setTimeout(done, waitMs));
  }
}

export function Progress<T extends JobDocument & { phase?: string | null }>({
  table,
  id,
  onDone,
}: {
  table: JobTable;
  id: string;
  onDone?: (job: T) => void;
}) {
  const [job, setJob] = useState<T>();
  const [error, setError] = useState<Error>();
  useEffect(() => {
    let isMounted = true;
    waitForJob<T>(table, id, received => {
      if (isMounted) setJob(received);
    }).then(
      received => {
        if (isMounted) onDone?.(received);
      },
      failure => {
        if (isMounted) setError(failure);
      },
    );
    return () => {
      isMounted = false;
    };
  }, [id]);
  if (error) return <ErrorMessage error={error} />;
  const isDone = job?.state === 'successful';
  return (
    <div class="stack tight" role="status">
      <div class="row apart">
        <span>{isDone ? `Done in ${seconds(job.seconds ?? 0)}` : (job?.phase ?? job?.state ?? 'Starting')}</span>
        <span class="muted">
          {job?.rows ? `${plural(job.rows, 'row')}, ` : ''}
          {Math.round(job?.percent ?? 0)} %
        </span>
      </div>
      <Meter percent={job?.percent ?? 0} label="Progress" />
      {!isDone && job && (
        <button
          type="button"
          class="button"
          style={{ alignSelf: 'start' }}
          onClick={() => void write(system(table).get(id).delete()).catch(notifyError)}
        >
          Cancel
        </button>
      )}
    </div>
  );
}
