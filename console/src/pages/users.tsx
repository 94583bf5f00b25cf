import { useState } from 'preact/hooks';
import { AccountDialog } from '../access/account';
import { GLOBAL, GrantDialog, GrantTable, grants } from '../access/grants';
import { Confirm, Pill } from '../components/controls';
import { Icon } from '../components/icons';
import { ErrorMessage } from '../components/message';
import type { PermissionRow, UserRow } from '../reql/rows';
import { r, system } from '../reql/terms';
import { useQuery } from '../state/query';
import { loadCatalog, namesIn } from '../state/catalog';
import { mayWriteSystem } from '../state/permissions';
import { fetchNow } from '../state/session';

/** null: a replicated user, whose password the source checks until one is set here. */
const PASSWORDS: Record<string, string> = {
  true: 'has a password',
  false: 'has no password',
  null: 'uses the password of the replication source',
};
type DialogState =
  { kind: 'new' } | { kind: 'password'; user: string } | { kind: 'grant'; start: Partial<PermissionRow> };

export default function Users() {
  const { value, error } = useQuery(
    signal =>
      fetchNow<{ users: UserRow[]; grants: PermissionRow[] }>(
        r.expr({
          users: system('users').coerceTo('array').orderBy('id'),
          grants: grants().coerceTo('array').orderBy('id'),
        }),
        {},
        signal,
      ),
    [],
  );
  const databases = useQuery(signal => loadCatalog(null, signal), []);
  const [dialog, setDialog] = useState<DialogState>();
  const close = (): void => setDialog(undefined);
  const scopes = [GLOBAL, ...namesIn(databases.value ?? []), 'rethinkdb'];
  const mayChange = mayWriteSystem('users');
  return (
    <div class="page">
      <header class="row wrap apart">
        <h1>Users</h1>
        {mayChange && (
          <button class="button main" onClick={() => setDialog({ kind: 'new' })}>
            <Icon name="plus" size={16} />
            User
          </button>
        )}
      </header>
      <ErrorMessage error={error} />
      {value?.users.map(user => {
        const given = value.grants.filter(grant => grant.user === user.id);
        return (
          <section class="card" key={user.id} aria-label={user.id}>
            <header class="row wrap">
              <h2 class="truncate">{user.id}</h2>
              <Pill tone={user.password === false ? 'bad' : ''}>{PASSWORDS[String(user.password)]}</Pill>
              <span class="grow" />
              {mayChange && (
                <button class="button" onClick={() => setDialog({ kind: 'password', user: user.id })}>
                  Set password
                </button>
              )}
              {mayChange && user.password === true && (
                <Confirm
                  button="Clear password"
                  title={`Clear the password of ${user.id}?`}
                  action="Clear"
                  onAction={writer => writer.write(system('users').get(user.id).update({ password: false }))}
                >
                  <p>Anyone who can reach this server can then log in as {user.id}.</p>
                </Confirm>
              )}
              {user.id !== 'admin' && mayWriteSystem('permissions') && (
                <button class="button" onClick={() => setDialog({ kind: 'grant', start: { user: user.id } })}>
                  Set permissions
                </button>
              )}
              {user.id !== 'admin' && mayChange && (
                <Confirm
                  title={`Remove ${user.id}?`}
                  action="Remove"
                  onAction={writer => writer.write(system('users').get(user.id).delete())}
                >
                  <p>Programs that log in as {user.id} stop working. No data is deleted.</p>
                </Confirm>
              )}
            </header>
            {user.id === 'admin' ? (
              <p class="muted">Has all permissions.</p>
            ) : given.length ? (
              <GrantTable rows={given} onEdit={start => setDialog({ kind: 'grant', start })} />
            ) : (
              <p class="muted">Has no permissions.</p>
            )}
          </section>
        );
      })}
      {dialog?.kind === 'new' && (
        <AccountDialog
          onClose={close}
          onCreated={user =>
            mayWriteSystem('permissions') && setTimeout(() => setDialog({ kind: 'grant', start: { user } }))
          } // after this dialog has closed
        />
      )}
      {dialog?.kind === 'password' && <AccountDialog user={dialog.user} onClose={close} />}
      {dialog?.kind === 'grant' && value && (
        <GrantDialog
          users={value.users.map(user => user.id).filter(name => name !== 'admin')}
          scopes={scopes}
          given={value.grants}
          start={dialog.start}
          onClose={close}
        />
      )}
    </div>
  );
}
