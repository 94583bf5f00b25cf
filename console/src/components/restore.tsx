// The restore dialog: selection, destination, preview and progress.
import { useState } from 'preact/hooks';
import { count, plural, formatTime } from '../format';
import { useQuery } from '../state/query';
import { href } from '../state/route';
import { loadCatalog } from '../state/catalog';
import type { RestoreJob } from '../reql/rows';
import { Choice, Dialog, Field, ErrorMessage, notify } from './controls';
import { Gaps } from './gaps';
import { Progress, startJob, previewJob } from './jobs';

/** to: the recovery target. names: "db" or "db.table"; empty means everything. all: the names to choose from; by
 *  default, all that existed at the viewed time. */
export interface RestoreRequest {
  to: string;
  names: string[];
  all?: string[];
}

const stamp = (to: string): string => {
  const ms = Date.parse(to);
  return Number.isNaN(ms) ? 'restored' : new Date(ms).toISOString().replace(/[-:]/g, '').slice(0, 15).replace('T', '_');
};

export function RestoreDialog({ initial, onClose }: { initial: RestoreRequest; onClose: () => void }) {
  const [name, setName] = useState(initial.names[0] ?? '');
  const { value: all = [] } = useQuery(
    async signal =>
      initial.all ??
      (await loadCatalog(false, signal)).flatMap(db => [
        db.name,
        ...db.tables.map(table => `${db.name}.${table.name}`),
      ]),
    [initial.to],
  );
  const [where, setWhere] = useState<'beside' | 'replace'>('beside');
  const [suffix, setSuffix] = useState(`_${stamp(initial.to)}`);
  const [job, setJob] = useState<string>();
  const [done, setDone] = useState<RestoreJob>();
  const request = {
    to: initial.to,
    ...(name ? { [name.includes('.') ? 'tables' : 'databases']: [name] } : {}),
    ...(where === 'replace' ? { replace: true } : { [name.includes('.') ? 'table_suffix' : 'db_suffix']: suffix }),
  };
  const { value, error, isLoading, reload } = useQuery(
    signal => previewJob<RestoreJob>('restores', request, signal),
    [request],
  );
  const plan = isLoading || error ? undefined : value;
  const ms = Date.parse(initial.to);
  const title = `Restore ${Number.isNaN(ms) ? initial.to : `to ${formatTime(ms, true)}`}`;
  if (job !== undefined) {
    return (
      <Dialog title={title} onClose={onClose}>
        <Progress<RestoreJob>
          table="restores"
          id={job}
          onDone={received => {
            setDone(received);
            notify(`${plural(received.restored.length, 'table')} restored.`);
          }}
        />
        {done?.warnings?.map(warning => (
          <p key={warning} class="note">
            {warning}
          </p>
        ))}
        {done && (
          <p>
            {done.restored.map(full => (
              <a key={full} class="row" href={href(['data', ...full.split('.')])} onClick={onClose}>
                {full}
              </a>
            ))}
          </p>
        )}
      </Dialog>
    );
  }
  const sums = (plan?.effects ?? []).reduce(
    (sum, one) => ({
      inserted: sum.inserted + one.inserted,
      changed: sum.changed + one.changed,
      deleted: sum.deleted + one.deleted,
    }),
    { inserted: 0, changed: 0, deleted: 0 },
  );
  return (
    <Dialog
      title={title}
      onClose={onClose}
      action={where === 'replace' ? 'Replace' : 'Restore'}
      isDestructive={where === 'replace'}
      isReady={plan !== undefined}
      onAction={async () => {
        // Restore the log index that was previewed: a target such as "latest" may resolve differently by now.
        setJob(await startJob('restores', { ...request, to: `index:${plan!.log_index}` }));
        return new Promise(() => undefined);
      }}
    >
      <Field label="Source">
        <select value={name} onChange={event => setName(event.currentTarget.value)}>
          <option value="">Everything</option>
          {all.map(one => (
            <option key={one} value={one}>
              {one}
            </option>
          ))}
        </select>
      </Field>
      <div class="field">
        <span>Destination</span>
        <Choice
          label="Destination"
          value={where}
          onChange={setWhere}
          options={[
            ['beside', 'New tables'],
            ['replace', 'In place'],
          ]}
        />
      </div>
      {where === 'beside' && (
        <Field label="Name suffix" hint={name ? `${name}${suffix}` : 'Appended to each database name.'}>
          <input
            value={suffix}
            pattern="[A-Za-z0-9_\-]+"
            required
            onInput={event => setSuffix(event.currentTarget.value)}
          />
        </Field>
      )}
      <div class="card" aria-live="polite">
        <h3>Preview</h3>
        {!plan && !error && <p class="muted">Counting …</p>}
        <ErrorMessage error={error} />
        {plan && (
          <p>
            Rows to insert: <strong>{count(sums.inserted)}</strong>, to change: <strong>{count(sums.changed)}</strong>,
            to delete: <strong>{count(sums.deleted)}</strong>.{' '}
            <span class="muted">
              Counted {formatTime(plan.at, true)}.{' '}
              <button type="button" class="link" onClick={reload}>
                Count again
              </button>
            </span>
          </p>
        )}
        {plan?.into !== undefined && (
          <p>
            Writes to the cluster <strong>{plan.into}</strong>, row by row.
          </p>
        )}
        <Gaps gaps={plan?.not_in_step} />
        {plan && (plan.effects?.length ?? 0) > 1 && (
          <div style={{ maxHeight: '200px', overflow: 'auto' }}>
            <table class="plain">
              <thead>
                <tr>
                  <th>Table</th>
                  <th class="right">Insert</th>
                  <th class="right">Change</th>
                  <th class="right">Delete</th>
                </tr>
              </thead>
              <tbody>
                {plan.effects!.map(one => (
                  <tr key={one.table}>
                    <td>{one.table}</td>
                    <td class="right">{count(one.inserted)}</td>
                    <td class="right">{count(one.changed)}</td>
                    <td class="right">{count(one.deleted)}</td>
                  </tr>
                ))}
              </tbody>
            </table>
          </div>
        )}
      </div>
    </Dialog>
  );
}
