// Live replication from a RethinkDB cluster: status, start and stop.
import { useState } from 'preact/hooks';
import { ActionButton } from '../components/action';
import { ErrorMessage, Message } from '../components/message';
import { count, plural, seconds } from '../format';
import { Confirm, Dialog, Meter, Pill } from '../components/controls';
import { TextField, useFields } from '../components/form';
import { listOf } from '../state/selectors';
import { Icon } from '../components/icons';
import type { SourceDocument, SourceStatus, TableStatus } from '../reql/rows';
import { system } from '../reql/terms';
import type { Action } from '../state/actions';
import { useQuery } from '../state/query';
import { fetchNow } from '../state/session';
import { notify } from '../state/toasts';
import { CutoverControls } from './cutover';

type Source = Omit<SourceStatus, 'source'> & Pick<SourceDocument, 'id' | 'url'>;

function stateOf({ state, in_step: isInSync, held_back: isHeldBack, tables }: Source): string {
  if (state === 'replaced') return 'cut over';
  if (state !== 'following') return state;
  const late = tables.filter(table => table.state !== 'in step').length;
  return isInSync
    ? `${plural(tables.length, 'table')} in sync`
    : `${late} of ${plural(tables.length, 'table')} out of sync${isHeldBack ? ', throttled for other clients' : ''}`;
}

function Tables({ tables }: { tables: TableStatus[] }) {
  return (
    <div class="scroll">
      <table class="plain">
        <thead>
          <tr>
            <th>Table</th>
            <th>State</th>
            <th class="right">Changes</th>
            <th class="right">Lag</th>
            <th>Last comparison</th>
          </tr>
        </thead>
        <tbody>
          {tables.map(table => (
            <tr key={table.table}>
              <td>{table.table}</td>
              <td>
                {table.state === 'in step' ? (
                  <Pill tone="good">in sync</Pill>
                ) : (
                  <>
                    {table.state}
                    {table.remaining_s !== null && `, ${seconds(Math.max(1, table.remaining_s))} left`}
                    <Meter label={`Progress of ${table.table}`} percent={table.percent} />
                  </>
                )}
                {table.error && <p class="bad">{table.error}</p>}
              </td>
              <td class="right">{count(table.changes_per_s)}/s</td>
              <td class="right nowrap">{table.delay_ms === null ? '–' : `${count(Math.round(table.delay_ms))} ms`}</td>
              <td>
                {table.comparing !== null
                  ? `${Math.round(table.comparing)} % compared`
                  : table.compared
                    ? table.compared.different
                      ? `${plural(table.compared.different, 'row')} differed, now copied again`
                      : 'no difference'
                    : 'never'}
              </td>
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

function ReplicateDialog({ onClose }: { onClose: () => void }) {
  const [{ url, file, only }, bind] = useFields({ url: '', file: '', only: '' });
  const start: Action = async writer => {
    const names = listOf(only);
    await writer.write(
      system('sources').insert({
        url: url.includes('://') ? url : `rethinkdb://${url}`,
        ...(file ? { password_file: file } : {}),
        ...(names.length ? { only: names } : {}),
      }),
    );
  };
  return (
    <Dialog title="Replicate a RethinkDB" action="Replicate" onClose={onClose} onAction={start}>
      <p>
        This server copies the source's tables and keeps them in sync. Nothing is written to the source, and the copies
        are read-only.
      </p>
      <TextField
        label="Address"
        hint="Separate the servers of a cluster with commas."
        autoFocus
        required
        placeholder="admin@db1:28015,db2:28015"
        {...bind('url')}
      />
      <TextField
        label="Password file"
        hint="A path on this server. Leave empty if there is no password."
        {...bind('file')}
      />
      <TextField
        label="Only these databases and tables"
        hint="For example: shop users.accounts. Leave empty to replicate everything."
        problem={only && !listOf(only).length ? 'Name a database or a table, or clear this field.' : undefined}
        {...bind('only')}
      />
    </Dialog>
  );
}

export function Sources() {
  const { value, error } = useQuery(
    signal => fetchNow<Source[]>(system('sources').coerceTo('array'), {}, signal),
    [],
    5,
  );
  const [isAdding, setAdding] = useState(false);

  const compare =
    (source: Source): Action =>
    async writer => {
      await writer.write(
        system('sources')
          .get(source.id)
          .update({ compare: ['*'] }),
      );
      notify('Comparing all rows with the source. This can take a while.');
    };
  return (
    <section class="card stack">
      <header class="row wrap apart">
        <h2>Replication from RethinkDB</h2>
        {value && !value.length && (
          <button class="button" onClick={() => setAdding(true)}>
            <Icon name="plus" size={16} />
            Replicate a RethinkDB
          </button>
        )}
      </header>
      <ErrorMessage error={error} />
      {value && !value.length && (
        <p class="muted">None. A live replica adds backups and point-in-time recovery to a running RethinkDB.</p>
      )}
      {value?.map(source => (
        <div class="stack" key={source.id}>
          <div class="row wrap">
            <i class={`dot ${source.in_step ? 'good' : source.error ? 'bad' : ''}`} />
            <strong class="truncate">{source.url}</strong>
            <span class="grow" role="status">
              {stateOf(source)}
            </span>
            {!source.replaced && (
              <>
                <ActionButton disabled={source.state !== 'following'} action={compare(source)}>
                  Compare all rows
                </ActionButton>
                <Confirm
                  button="Stop replication"
                  title="Stop replication?"
                  action="Stop"
                  onAction={writer => writer.write(system('sources').get(source.id).delete())}
                >
                  <p>The replicated tables are kept and become writable.</p>
                </Confirm>
              </>
            )}
          </div>
          <CutoverControls isInSync={source.in_step} replaced={source.replaced} />
          {[source.error, source.users_error].filter(Boolean).map(text => (
            <div class="bad" key={text}>
              <Message text={text!} />
            </div>
          ))}
          {source.tables.length > 0 && <Tables tables={source.tables} />}
        </div>
      ))}
      {isAdding && <ReplicateDialog onClose={() => setAdding(false)} />}
    </section>
  );
}
