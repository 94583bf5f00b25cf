// The restore dialog: selection, destination, preview and progress.

import { count, formatTime, localIso } from '../format';
import { previewJob } from '../state/jobs';
import { ON_REQUEST, useQuery } from '../state/query';
import { loadCatalog, namesIn } from '../state/catalog';
import type { RestoreJob } from '../reql/rows';
import { whereOf } from '../state/selectors';
import { objectParam, query, setObjectParam, setParams } from '../state/route';
import { Dialog } from './controls';
import { ChoiceField, NAME, SelectField, TextField, binder } from './form';
import { Gaps } from './gaps';
import { ErrorMessage, Notes } from './message';
import { Omissions, totalEffects } from './outcomes';
import { WhereField } from './selectors';

/** The selection of a restore. It is in the URL, so that it survives a reload. */
const UNSET = {
  /** The recovery target. */
  to: '',
  /** For a target that is no time. */
  title: '',
  /** "db" or "db.table"; "" is everything. */
  name: '',
  /** The name cannot be changed. */
  isFixed: false,
  destination: 'beside' as 'beside' | 'replace',
  suffix: '',
  where: '',
};
type Selection = typeof UNSET;
const PARAMETER = 'restore';

const timeOf = ({ title, to }: Partial<Selection>): number => (title ? NaN : Date.parse(to!)); // browsers find a date in almost any text

/** Opens the dialog on a page that has `<OpenRestore />`. */
export const openRestore = (initial: Partial<Selection> & { to: string }): void =>
  setObjectParam(PARAMETER, UNSET, { ...UNSET, suffix: `_${stamp(timeOf(initial))}`, ...initial });

const onClose = (): void => setParams({ [PARAMETER]: null }, true);

export function OpenRestore() {
  if (!query.value.has(PARAMETER)) return null;
  const selection = objectParam(PARAMETER, UNSET);
  if (selection?.to) return <RestoreDialog selection={selection} />;
  return (
    <Dialog title="Restore" onClose={onClose}>
      <ErrorMessage error={new Error('The selection in this URL is malformed.')} />
    </Dialog>
  );
}

/** A time as a part of a name. It is in the browser's zone, like the dialog's title. */
const stamp = (ms: number): string =>
  Number.isNaN(ms) ? 'restored' : localIso(ms).replace(/[-:]/g, '').replace('T', '_');

/** The server advises fields of its job, for which this dialog has its own controls. */
const withOwnAdvice = (error: Error): Error =>
  new Error(
    error.message.replace(/Restore it under another name with `as`.*/s, 'Change the suffix, or select “In place”.'),
  );

function RestoreDialog({ selection }: { selection: Selection }) {
  const { to, name, isFixed, destination, suffix, where } = selection;
  const bind = binder(selection, changes => setObjectParam(PARAMETER, UNSET, { ...selection, ...changes }));
  const { value: all = [] } = useQuery(async signal => (isFixed ? [] : namesIn(await loadCatalog(to, signal))), [to]);
  const ms = timeOf(selection);
  const request = {
    to,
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
  const title = selection.title || `Restore to ${formatTime(ms, true)}`;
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
          row: { ...request, to: Number.isNaN(ms) ? to : `index:${plan!.log_index}` },
        })
      }
    >
      <SelectField label="Source" options={isFixed ? [] : [['', 'Everything'], ...all]} {...bind('name')} />
      <ChoiceField
        label="Destination"
        options={[
          ['beside', 'New tables'],
          ['replace', 'In place'],
        ]}
        {...bind('destination')}
      />
      {destination === 'beside' && (
        <TextField
          label="Name suffix"
          hint={name ? `${name}${suffix}` : 'Appended to each database name.'}
          required
          {...NAME}
          {...bind('suffix')}
        />
      )}
      {(where || (destination === 'replace' && !selection.title)) && (
        <WhereField
          label="Only rows where"
          problem={
            destination === 'beside' ? 'Conditions apply only in place. Clear them to restore new tables.' : undefined
          }
          {...bind('where')}
        />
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
