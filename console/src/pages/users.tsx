import { useState } from 'preact/hooks';
import { AccountDialog } from '../access/account';
import { GrantDialog, GrantTable, grants } from '../access/grants';
import { Dialog, Empty, Pill } from '../components/controls';
import { Icon } from '../components/icons';
import { ErrorMessage } from '../components/message';
import type { PermissionRow, UserRow } from '../reql/rows';
import { r, system } from '../reql/terms';
import { useQuery } from '../state/query';
import { loadCatalog, namesIn } from '../state/catalog';
import { fetchNow, isPermissionError } from '../state/session';

/** null: a replicated user, whose password the source checks until one is set here. */
const PASSWORDS: Record<string, string> = {
  true: 'has a password',
  false: 'has no password',
  null: 'uses the password of the replication source',
};
type DialogState =
  | { kind: 'new' }
  | { kind: 'password'; user: string }
  | { kind: 'no password'; user: string }
  | { kind: 'remove'; user: string }
  | { kind: 'grant'; start: Partial<PermissionRow> };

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
  const databases = useQuery(signal => loadCatalog(true, signal), []);
  const [dialog, setDialog] = useState<DialogState>();
  const close = (): void => setDialog(undefined);
  if (isPermissionError(error))
    return (
      <div class="page">
        <h1>Users</h1>
        <Empty title="You do not have permission to view users">
          <p>
            They are shown to users who can read the database <code>rethinkdb</code>.
          </p>
        </Empty>
      </div>
    );
  const scopes = namesIn(databases.value ?? []);
  return (
    <div class="page">
      <header class="row wrap apart">
        <h1>Users</h1>
        <button class="button main" onClick={() => setDialog({ kind: 'new' })}>
          <Icon name="plus" size={16} />
          User
        </button>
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
              <button class="button" onClick={() => setDialog({ kind: 'password', user: user.id })}>
                Set password
              </button>
              {user.password === true && (
                <button class="button plain danger" onClick={() => setDialog({ kind: 'no password', user: user.id })}>
                  Clear password
                </button>
              )}
              {user.id !== 'admin' && (
                <>
                  <button class="button" onClick={() => setDialog({ kind: 'grant', start: { user: user.id } })}>
                    Set permissions
                  </button>
                  <button class="button plain danger" onClick={() => setDialog({ kind: 'remove', user: user.id })}>
                    Remove
                  </button>
                </>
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
          onCreated={user => setTimeout(() => setDialog({ kind: 'grant', start: { user } }))} // after this dialog has closed
        />
      )}
      {dialog?.kind === 'password' && <AccountDialog user={dialog.user} onClose={close} />}
      {dialog?.kind === 'no password' && (
        <Dialog
          title={`Clear the password of ${dialog.user}?`}
          isDestructive
          action="Clear"
          onClose={close}
          onAction={writer => writer.write(system('users').get(dialog.user).update({ password: false }))}
        >
          <p>Anyone who can reach this server can then log in as {dialog.user}.</p>
        </Dialog>
      )}
      {dialog?.kind === 'grant' && value && (
        <GrantDialog
          users={value.users.map(user => user.id).filter(name => name !== 'admin')}
          scopes={['', ...scopes]}
          given={value.grants}
          start={dialog.start}
          onClose={close}
        />
      )}
      {dialog?.kind === 'remove' && (
        <Dialog
          title={`Remove ${dialog.user}?`}
          isDestructive
          action="Remove"
          onClose={close}
          onAction={writer => writer.write(system('users').get(dialog.user).delete())}
        >
          <p>Programs that log in as {dialog.user} stop working. No data is deleted.</p>
        </Dialog>
      )}
    </div>
  );
}
