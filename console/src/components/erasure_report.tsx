// What an erasure covers, in its preview and in its outcome.
import { count, formatTime, msOf, plural } from '../format';
import type { ErasureJob } from '../reql/rows';
import { Message } from './message';

function describeKey(job: ErasureJob, at: number): string {
  const versions = job.versions[at];
  const absence = job.not_there.includes(at) ? 'no current row' : '';
  if (versions === undefined) return absence;
  if (versions) return [plural(versions, 'version'), absence].filter(Boolean).join(', ');
  return job.erased_before.includes(at)
    ? 'no versions since it was last erased'
    : 'no versions: check the key and its type';
}

function describeErased({ versions, key_count: keys }: ErasureJob): string {
  const found = versions.length ? versions.filter(Boolean).length : keys; // versions are not always counted
  if (found === 0) return 'Found nothing to erase.';
  return found < keys ? `Erased ${count(found)} of ${plural(keys, 'key')}.` : `Erased ${plural(keys, 'key')}.`;
}

/** keys: the job stores none, so they are unknown after a reload. */
export function ErasureReport({ job, keys = [] }: { job: ErasureJob; keys?: unknown[] | undefined }) {
  const lost = job.lost_since && ` from ${formatTime(msOf(job.lost_since))} until now`;
  return (
    <div class="stack tight">
      {!job.dry_run && (
        <p>
          <strong>{describeErased(job)}</strong>
        </p>
      )}
      {job.dry_run && job.where && <p>The conditions select {plural(job.key_count, 'key')}.</p>}
      {job.warnings.map(warning => (
        <div class="bad" key={warning}>
          <Message text={warning} />
        </div>
      ))}
      <ul class="list">
        {job.tables.map((one, at) => (
          <li key={at}>
            <strong class="grow wraps">
              {one.table}
              {one.is_copy ? ' (a copy)' : one.is_source && ' (a source)'}
            </strong>
            {one.is_dropped
              ? 'dropped'
              : job.dry_run
                ? plural(one.rows, 'current row')
                : `${plural(one.rows, 'row')} erased`}
          </li>
        ))}
      </ul>
      <dl class="facts keys" tabIndex={0}>
        {keys.map((key, at) => [
          <dt key={at}>
            <code class="wraps">{JSON.stringify(key)}</code>
          </dt>,
          <dd key={`${at}=`} class={job.versions?.[at] === 0 ? 'bad' : ''}>
            {describeKey(job, at)}
          </dd>,
        ])}
      </dl>
      {job.purge && (
        <p class="bad">
          {job.dry_run
            ? `The purge deletes the history of all tables and branches. The recovery window${lost ?? ''} will be lost.`
            : `The bytes are removed from this cluster. The recovery window${lost ?? ''} is gone.`}
        </p>
      )}
      {job.remains.length > 0 && (
        <details open={job.purge}>
          <summary>
            {job.purge ? 'A purge does not reach these' : 'The bytes remain on disk, where no query returns them'}
          </summary>
          <ul class="stack tight" style={{ marginTop: '8px' }}>
            {job.remains.map(({ where, what, until, not_before: earliest }) => (
              <li key={where + what}>
                <strong>
                  {where}, {what}:
                </strong>{' '}
                until {until}
                {earliest && `; ${formatTime(msOf(earliest))} at the earliest`}
              </li>
            ))}
          </ul>
        </details>
      )}
      <p class="muted">Not covered: dumps, exports, log files, and vaults that this cluster does not manage.</p>
    </div>
  );
}
