// The Settings tab of a table: configuration, write hook and permissions.
import { useState } from 'preact/hooks';
import { GLOBAL, GrantDialog, GrantTable, grants } from '../access/grants';
import { Field, Form, NAME, TextField } from '../components/form';
import { EraseDialog, canErase } from '../components/erase';
import { Icon } from '../components/icons';
import { ErrorMessage } from '../components/message';
import type { PermissionRow, TableConfigRow } from '../reql/rows';
import { type Term, r, system } from '../reql/terms';
import { useAction } from '../state/actions';
import { useQuery } from '../state/query';
import { dialog } from '../state/data_dialog';
import { go, href } from '../state/route';
import { mayReadSystem, mayWriteSystem } from '../state/permissions';
import { fetchNow } from '../state/session';
import { notify } from '../state/toasts';
import { Expiry } from './expiry';
import { WriteHook } from './hook';
import { Schema } from './schema';

/** The table, database and global grants that apply to a table. */
function Grants({ db, table }: { db: string; table: string }) {
  const { value, error } = useQuery(
    signal =>
      fetchNow<{ users: string[]; grants: PermissionRow[] }>(
        r.expr({
          users: system('users')('id')
            .coerceTo('array')
            .filter((name: Term) => name.ne('admin')),
          grants: grants()
            .filter((row: Term) => row('database').default(db).eq(db).and(row('table').default(table).eq(table)))
            .coerceTo('array')
            .orderBy('id'),
        }),
        {},
        signal,
      ),
    [db, table],
  );
  const [start, setStart] = useState<Partial<PermissionRow>>();
  return (
    <section class="card c12 stack">
      <header class="row wrap apart">
        <h2>Permissions</h2>
        {value && value.users.length > 0 && mayWriteSystem('permissions') && (
          <button class="button" onClick={() => setStart({ database: db, table })}>
            <Icon name="plus" size={16} />
            Set permissions
          </button>
        )}
      </header>
      <ErrorMessage error={error} />
      {value && value.grants.length > 0 && <GrantTable rows={value.grants} withUser onEdit={setStart} />}
      {value && !value.grants.length && (
        <p class="muted">
          Only admin can access this table. Create other users on the <a href={href(['users'])}>Users</a> page.
        </p>
      )}
      {start && value && (
        <GrantDialog
          users={value.users}
          scopes={[GLOBAL, db, `${db}.${table}`]}
          given={value.grants}
          start={start}
          onClose={() => setStart(undefined)}
        />
      )}
    </section>
  );
}

export function Settings({ db, table }: { db: string; table: string }) {
  const loaded = useQuery(signal => fetchNow<TableConfigRow>(r.db(db).table(table).config(), {}, signal), [db, table]);
  const [name, setName] = useState(table);
  const [failure, setFailure] = useState<Error>();
  const [isErasing, setErasing] = useState(false);
  const config = loaded.value;
  const { isBusy, run } = useAction(setFailure);
  const set = (changes: Record<string, unknown>) =>
    run(async writer => {
      setFailure(undefined);
      await writer.write(r.db(db).table(table).config().update(changes));
      notify('Saved.');
      if (changes.name) go(['data', db, String(changes.name), 'settings']);
    });
  if (!config) return <ErrorMessage error={loaded.error} />;
  const shard = config.shards[0];
  return (
    <div class="columns">
      <section class="card c6 stack">
        <h2>Table</h2>
        <ErrorMessage error={failure ?? loaded.error} />
        <Form class="row fields" onValid={() => set({ name })}>
          <TextField label="Name" required {...NAME} value={name} onChange={setName} />
          <button class="button" disabled={name === table} aria-disabled={isBusy}>
            Rename
          </button>
        </Form>
        <Field
          label="Durability"
          hint={
            config.durability === 'hard'
              ? 'A write is acknowledged when it is on disk.'
              : 'A write is acknowledged before it is on disk. A power failure can lose the latest writes.'
          }
        >
          <select
            aria-disabled={isBusy}
            value={config.durability}
            onChange={event => void set({ durability: event.currentTarget.value })}
          >
            <option>hard</option>
            <option>soft</option>
          </select>
        </Field>
        <dl class="facts">
          <dt>Replicas</dt>
          <dd>{shard?.replicas.join(', ')}</dd>
          <dt>Primary replica</dt>
          <dd>{shard?.primary_replica}</dd>
          <dt>ID</dt>
          <dd class="mono">{config.id}</dd>
        </dl>
        <p class="muted">Each server has all rows. Shard and replica settings are accepted but have no effect.</p>
        <div class="row wrap">
          {canErase() && (
            <button class="button danger" onClick={() => setErasing(true)}>
              Erase rows …
            </button>
          )}
          <button
            class="button danger"
            onClick={() => {
              dialog.value = { kind: 'drop', db, table };
            }}
          >
            Drop this table
          </button>
        </div>
        {isErasing && <EraseDialog table={`${db}.${table}`} onClose={() => setErasing(false)} />}
      </section>
      <section class="card c6 stack">
        <WriteHook db={db} table={table} query={config.write_hook?.query} />
      </section>
      <Schema db={db} table={table} schema={config.schema} />
      <Expiry db={db} table={table} indexes={config.indexes} expiry={config.expiry} />
      {mayReadSystem('users', 'permissions') && <Grants db={db} table={table} />}
    </div>
  );
}
