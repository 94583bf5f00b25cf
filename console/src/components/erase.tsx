// Dialog that erases rows with all their earlier versions, after a preview.
import { useState } from 'preact/hooks';
import { formatTime, msOf, plural } from '../format';
import type { ErasureJob } from '../reql/rows';
import { openBranch } from '../state/branch';
import { parseDocument } from '../state/document_text';
import { useQuery } from '../state/query';
import { isAdmin } from '../state/server';
import { Dialog, ErrorMessage, Field } from './controls';
import { Progress, previewJob, startJob } from './jobs';

export const canErase = (): boolean => isAdmin.value && openBranch === null;

/** A key is JSON, or else a string, as on the command line. */
function keyOf(line: string): unknown {
  try {
    return parseDocument(line);
  } catch {
    return line;
  }
}

function describeKey(job: ErasureJob, at: number): string {
  const versions = job.versions[at];
  const absence = job.not_there.includes(at) ? 'no current row' : '';
  if (versions === undefined) return absence;
  if (versions) return [plural(versions, 'version'), absence].filter(Boolean).join(', ');
  return job.erased_before.includes(at)
    ? 'no versions since it was last erased'
    : 'no versions: check the key and its type';
}

const foundNothing = ({ versions }: ErasureJob): boolean => versions.length > 0 && !versions.some(Boolean);

function Outcome({ job, keys }: { job: ErasureJob; keys: unknown[] }) {
  const lost = job.lost_since && ` from ${formatTime(msOf(job.lost_since))} until now`;
  return (
    <div class="stack tight">
      {job.warnings.map(warning => (
        <p class="bad" key={warning}>
          {warning}
        </p>
      ))}
      <ul class="list">
        {job.tables.map((one, at) => (
          <li key={at}>
            <strong class="grow wraps">
              {one.table}
              {one.is_copy ? ' (a copy)' : one.is_source && ' (a source)'}
            </strong>
            {one.is_dropped ? 'dropped' : plural(one.rows, 'current row')}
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

interface Props {
  /** "db.table" */
  table: string;
  /** The keys to erase. By default, the user enters them. */
  keys?: unknown[];
  /** isErased: the job was started, so the rows may be gone. */
  onClose: (isErased: boolean) => void;
}

export function EraseDialog({ table, keys: given, onClose }: Props) {
  const [text, setText] = useState('');
  const [copies, setCopies] = useState(true);
  const [purge, setPurge] = useState(false);
  const [typed, setTyped] = useState('');
  const [job, setJob] = useState<string>();
  const [done, setDone] = useState<ErasureJob>();
  const keys =
    given ??
    text
      .split('\n')
      .map(line => line.trim())
      .filter(Boolean)
      .map(keyOf);
  const request = { table, keys, copies, purge };
  const {
    value: preview,
    error,
    isLoading,
  } = useQuery(
    async signal => (keys.length ? previewJob<ErasureJob>('erasures', request, signal) : undefined),
    [request],
  );
  if (job !== undefined)
    return (
      <Dialog
        key="job"
        title={
          !done ? 'Erasing' : foundNothing(done) ? 'Found nothing to erase' : `Erased ${plural(done.key_count, 'key')}`
        }
        onClose={() => onClose(true)}
      >
        {done ? (
          <Outcome job={done} keys={keys} />
        ) : (
          <Progress<ErasureJob> table="erasures" id={job} onDone={setDone} />
        )}
      </Dialog>
    );
  return (
    <Dialog
      title={`Erase from ${table}?`}
      action="Erase"
      isDestructive
      isReady={preview !== undefined && typed === table}
      onClose={() => onClose(false)}
      onAction={async () => {
        setJob(await startJob('erasures', request));
        return false;
      }}
    >
      <p>This deletes the rows with all their earlier versions. No undo or restore returns them.</p>
      {!given && (
        <Field label="Primary keys" hint={'One per line. 42 is a number, and "42" is a string.'}>
          <textarea name="keys" autoFocus rows={3} value={text} onInput={event => setText(event.currentTarget.value)} />
        </Field>
      )}
      <label class="check">
        <input
          type="checkbox"
          name="copies"
          checked={copies}
          onChange={event => setCopies(event.currentTarget.checked)}
        />
        Also in copies that restores and undos made of this table
      </label>
      <label class="check">
        <input
          type="checkbox"
          name="purge"
          checked={purge}
          onChange={event => {
            setPurge(event.currentTarget.checked);
            setTyped('');
          }}
        />
        Purge the bytes now, with the history of all tables
      </label>
      {keys.length > 0 && (
        <div class="card preview" aria-live="polite">
          <h3>Preview</h3>
          {isLoading && <p class="muted">Reading the history …</p>}
          <ErrorMessage error={error} />
          {preview && <Outcome job={preview} keys={keys} />}
        </div>
      )}
      <Field label={`Type ${table} to confirm`}>
        <input name="confirm" autoComplete="off" value={typed} onInput={event => setTyped(event.currentTarget.value)} />
      </Field>
    </Dialog>
  );
}
