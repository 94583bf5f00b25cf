// The restore dialog: selection, destination, preview and progress.
import { useState } from 'preact/hooks';
import { count, formatTime, localIso } from '../format';
import { previewJob } from '../state/jobs';
import { ON_REQUEST, useQuery } from '../state/query';
import { loadCatalog, namesIn } from '../state/catalog';
import type { RestoreJob } from '../reql/rows';
import { whereOf } from '../state/selectors';
import { Choice, Dialog, Field } from './controls';
import { Gaps } from './gaps';
import { ErrorMessage, Notes } from './message';
import { Omissions, totalEffects } from './outcomes';
import { WhereField } from './selectors';

/** to: the recovery target. names: "db" or "db.table"; empty means everything. all: the names to choose from; by
 *  default, all that existed at the viewed time. */
export interface RestoreRequest {
  to: string;
  names: string[];
  all?: string[];
  /** For a target that is no time. */
  title?: string;
}

/** A time as a part of a name. It is in the browser's zone, like the dialog's title. */
const stamp = (ms: number): string =>
  Number.isNaN(ms) ? 'restored' : localIso(ms).replace(/[-:]/g, '').replace('T', '_');

/** The server advises fields of its job, for which this dialog has its own controls. */
const withOwnAdvice = (error: Error): Error =>
  new Error(
    error.message.replace(/Restore it under another name with `as`.*/s, 'Change the suffix, or select “In place”.'),
  );

export function RestoreDialog({ initial, onClose }: { initial: RestoreRequest; onClose: () => void }) {
  const [name, setName] = useState(initial.names[0] ?? '');
  const { value: all = [] } = useQuery(
    async signal => initial.all ?? namesIn(await loadCatalog(false, signal)),
    [initial.to],
  );
  const [destination, setDestination] = useState<'beside' | 'replace'>('beside');
  const ms = initial.title ? NaN : Date.parse(initial.to); // browsers find a date in almost any text
  const [suffix, setSuffix] = useState(`_${stamp(ms)}`);
  const [where, setWhere] = useState('');
  const request = {
    to: initial.to,
    ...(name ? { [name.includes('.') ? 'tables' : 'databases']: [name] } : {}),
    ...(destination === 'replace'
      ? { replace: true, ...whereOf(where) }
      : { [name.includes('.') ? 'table_suffix' : 'db_suffix']: suffix }),
  };
  const { value, error, isLoading, reload } = useQuery(
    signal => previewJob<RestoreJob>('restores', request, signal),
    [request],
    ON_REQUEST,
  );
  const plan = isLoading || error ? undefined : value;
  const title = initial.title ?? `Restore to ${formatTime(ms, true)}`;
  const sums = plan && totalEffects(plan);
  return (
    <Dialog
      title={title}
      onClose={onClose}
      action={destination === 'replace' ? 'Replace' : 'Restore'}
      isDestructive={destination === 'replace'}
      isReady={plan !== undefined}
      // A time is restored at the log index that was previewed. The other target, a drop, names its index.
      onAction={writer =>
        writer.start({
          table: 'restores',
          title,
          row: { ...request, to: Number.isNaN(ms) ? initial.to : `index:${plan!.log_index}` },
        })
      }
    >
      <Field label="Source">
        <select value={name} onChange={event => setName(event.currentTarget.value)}>
          {!initial.all && <option value="">Everything</option>}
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
          value={destination}
          onChange={setDestination}
          options={[
            ['beside', 'New tables'],
            ['replace', 'In place'],
          ]}
        />
      </div>
      {destination === 'beside' && (
        <Field label="Name suffix" hint={name ? `${name}${suffix}` : 'Appended to each database name.'}>
          <input
            value={suffix}
            pattern="[A-Za-z0-9_\-]+"
            required
            onInput={event => setSuffix(event.currentTarget.value)}
          />
        </Field>
      )}
      {destination === 'replace' && !initial.title && (
        <WhereField label="Only rows where" value={where} onChange={setWhere} />
      )}
      <div class="card" aria-live="polite">
        <h3>Preview</h3>
        {!plan && !error && <p class="muted">Counting …</p>}
        <ErrorMessage error={error && withOwnAdvice(error)} />
        {plan && <Omissions job={plan} />}
        <Notes texts={plan?.warnings} />
        {plan && sums && (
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
            <table class="plain stacks">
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
                    <td class="whole">{one.table}</td>
                    <td class="right" data-label="Insert">
                      {count(one.inserted)}
                    </td>
                    <td class="right" data-label="Change">
                      {count(one.changed)}
                    </td>
                    <td class="right" data-label="Delete">
                      {count(one.deleted)}
                    </td>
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
