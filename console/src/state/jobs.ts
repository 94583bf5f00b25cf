// Follows the jobs that this tab has started until they end, across lost connections, failovers and reloads. It also
// runs previews, which are jobs that change nothing.
import { signal } from '@preact/signals';
import type { JobDocument } from '../reql/rows';
import { system } from '../reql/terms';
import { openBranch } from './branch';
import { POLL_DEADLINE_S, invalidate, pause, within } from './query';
import { fetchNow, isPermissionError, runQuery } from './session';
import { notify, notifyError } from './toasts';

export type JobTable = 'backups' | 'backup_tasks' | 'restores' | 'undos' | 'cut_overs' | 'erasures';

export interface JobRequest {
  table: JobTable;
  title: string;
  row: Record<string, unknown>;
  /** Names the part of a page that shows the job in place of a dialog. */
  place?: string;
}

export interface Followed extends JobRequest {
  id: string;
  /** Its row when it was last read. */
  job?: JobDocument & { phase?: string | null };
  /** `missing`: the server has never listed it. */
  end?: 'successful' | 'failed' | 'cancelled' | 'missing';
  /** Why its row cannot be read. */
  problem?: Error;
  hasDialog: boolean;
}

const POLL_MS = 600,
  DEBOUNCE_MS = 400,
  MAX_RETRY_WAIT_MS = 60_000;
const STORAGE_KEY = `rewinddb.console.jobs.${openBranch ?? ''}`;

export const followed = signal<Followed[]>([]);
/** Counts the jobs that have ended, for views that `invalidate` does not reach. */
export const endedJobs = signal(0);
/** The places that are on the screen. */
export const shownPlaces = new Set<string>();
const cancellations = new Map<string, Promise<JobDocument | undefined>>();

/** `crypto.randomUUID` exists only over HTTPS. */
export const newId = (): string =>
  'xxxxxxxx-xxxx-4xxx-8xxx-xxxxxxxxxxxx'.replace(/x/g, () =>
    (crypto.getRandomValues(new Uint8Array(1))[0]! % 16).toString(16),
  );

/** Stores the running jobs without their requests, which may have the keys of an erasure. */
function setFollowed(next: Followed[]): void {
  followed.value = next;
  const running = next.filter(one => !one.end).map(({ id, table, title, place }) => ({ id, table, title, place }));
  sessionStorage.setItem(STORAGE_KEY, JSON.stringify(running));
}

const change = (id: string, changes: Partial<Followed>): void =>
  setFollowed(followed.value.map(one => (one.id === id ? { ...one, ...changes } : one)));

export const show = (id: string): void => change(id, { hasDialog: true });

/** Closes a job's view. One that is still running reports its end in a toast. */
export const dismiss = (id: string): void =>
  setFollowed(followed.value.flatMap(one => (one.id !== id ? one : one.end ? [] : { ...one, hasDialog: false })));

/** row: the job as its deletion found it. */
export function noteCancelled(id: string, row: Promise<JobDocument | undefined>): void {
  cancellations.set(
    id,
    row.catch(() => undefined),
  ); // the action reports a failure
}

async function readUntilEnd(id: string, table: JobTable): Promise<Pick<Followed, 'job' | 'end' | 'problem'>> {
  for (let job: JobDocument | undefined; ; await pause(POLL_MS)) {
    try {
      const row = await within(POLL_DEADLINE_S, signal =>
        fetchNow<JobDocument | null>(system(table).get(id), {}, signal),
      );
      job = row ?? (await cancellations.get(id)) ?? job;
      if (job?.state === 'successful' || job?.state === 'failed') return { job, end: job.state };
      if (row === null) return { job, end: job ? 'cancelled' : 'missing' };
      change(id, { job, problem: undefined });
    } catch (problem) {
      if (isPermissionError(problem)) return { end: 'missing', problem: problem as Error };
      change(id, { problem: problem as Error });
    }
  }
}

/** isAwaited: the caller reports the end. */
export async function follow(
  id: string,
  request: JobRequest,
  hasDialog: boolean,
  isAwaited = false,
): Promise<Followed> {
  setFollowed([...followed.value, { ...request, id, hasDialog }]);
  change(id, { problem: undefined, ...(await readUntilEnd(id, request.table)) });
  cancellations.delete(id);
  endedJobs.value += 1;
  invalidate();
  const ended = followed.value.find(one => one.id === id)!;
  const isGood = ended.end === 'successful';
  if (isAwaited && isGood) dismiss(id);
  else if (!isAwaited && !ended.hasDialog && !shownPlaces.has(ended.place ?? ''))
    notify(`${ended.title}: ${isGood ? 'done' : 'not completed'}.`, 'Show', () => show(id));
  return ended;
}

/** Follows the jobs that were running when the page was reloaded. */
export function resumeJobs(): void {
  const stored = JSON.parse(sessionStorage.getItem(STORAGE_KEY) ?? '[]') as Followed[];
  for (const one of stored)
    if (!followed.value.some(({ id }) => id === one.id)) void follow(one.id, { ...one, row: {} }, !one.place);
}

/** Runs a job as a dry run, deletes its row, and returns the result with the time of completion. The start is
 *  debounced. */
export async function previewJob<T extends JobDocument>(
  table: JobTable,
  request: Record<string, unknown>,
  signal: AbortSignal,
  onProgress?: (job: T) => void,
): Promise<T & { at: number }> {
  await pause(DEBOUNCE_MS);
  signal.throwIfAborted();
  const id = newId();
  const inserted = await runQuery<{ first_error?: string }>(system(table).insert({ ...request, id, dry_run: true }));
  if (inserted.first_error) throw new Error(inserted.first_error);
  try {
    for (; ; await pause(POLL_MS)) {
      const job = await fetchNow<T | null>(system(table).get(id), {}, signal);
      if (job === null) throw new Error('The preview was cancelled.');
      onProgress?.(job);
      if (job.state === 'failed') throw new Error(job.error ?? 'The preview failed.');
      if (job.state === 'successful') return { ...job, at: Date.now() };
    }
  } finally {
    void deleteDryRun(table, id);
  }
}

/** Deletes the row of a dry run in the background, with retries. A final failure is shown as a toast. */
async function deleteDryRun(table: JobTable, id: string): Promise<void> {
  for (let waitMs = POLL_MS; ; await pause((waitMs *= 2))) {
    const failure = await runQuery<{ first_error?: string }>(system(table).get(id).delete()).then(
      result => result.first_error,
      (error: Error) => error.message,
    );
    if (failure === undefined) return;
    if (waitMs > MAX_RETRY_WAIT_MS) return notifyError(new Error(failure));
  }
}
