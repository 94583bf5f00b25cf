// Global, database and table permissions. The most specific grant applies.
import { useState } from 'preact/hooks';
import { Dialog } from '../components/controls';
import { Choice, SelectField, useFields } from '../components/form';
import { mayWriteSystem } from '../state/permissions';
import type { PermissionRow } from '../reql/rows';
import { type Term, r, system } from '../reql/terms';
import type { Action } from '../state/actions';

type Setting = '' | 'yes' | 'no';

const PERMISSIONS = { read: 'Read', write: 'Write', config: 'Config', history: 'History', connect: 'Connect' } as const;
type Permission = keyof typeof PERMISSIONS;
const HINTS: Partial<Record<Permission, string>> = {
  config: 'Create, rename and drop tables and indexes',
  history: 'Read earlier versions of rows. Comes with Read unless it is denied',
  connect: 'Let the server load web pages with r.http',
};

export const grants = (): Term => system('permissions').filter((row: Term) => row('user').ne('admin'));

export const GLOBAL = '*';
const scopeOf = ({ database, table }: Partial<PermissionRow>): string =>
  [database, table].filter(Boolean).join('.') || GLOBAL;
const labelOf = (scope: string): string =>
  scope === GLOBAL ? 'Global' : scope.includes('.') ? scope : `Database ${scope}`;

/** withUser: adds a column with the user's name. */
export function GrantTable({
  rows,
  withUser = false,
  onEdit,
}: {
  rows: PermissionRow[];
  withUser?: boolean;
  onEdit: (grant: PermissionRow) => void;
}) {
  const describe = (grant: PermissionRow, is: boolean): string =>
    (Object.keys(PERMISSIONS) as Permission[])
      .filter(permission => grant.permissions[permission] === is)
      .map(permission => PERMISSIONS[permission].toLowerCase())
      .join(', ');
  return (
    <div class="scroll">
      <table class="plain">
        <thead>
          <tr>
            {withUser && <th>User</th>}
            <th>Scope</th>
            <th>Allowed</th>
            <th>Denied</th>
            <th>
              <span class="sr-only">Change</span>
            </th>
          </tr>
        </thead>
        <tbody>
          {rows.map(grant => (
            <tr key={`${grant.user} ${scopeOf(grant)}`}>
              {withUser && <td>{grant.user}</td>}
              <td>{labelOf(scopeOf(grant))}</td>
              <td>{describe(grant, true)}</td>
              <td>{describe(grant, false)}</td>
              <td class="right">
                {mayWriteSystem('permissions') && (
                  <button
                    class="link"
                    aria-label={`Change the permissions of ${grant.user}: ${labelOf(scopeOf(grant))}`}
                    onClick={() => onEdit(grant)}
                  >
                    Change
                  </button>
                )}
              </td>
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

/** Edits one user's permissions in one scope (GLOBAL, "db" or "db.table"). given: the existing grants. */
export function GrantDialog({
  users,
  scopes,
  given,
  start,
  onClose,
}: {
  users: string[];
  scopes: string[];
  given: PermissionRow[];
  start: Partial<PermissionRow>;
  onClose: () => void;
}) {
  const [{ user, scope }, bind] = useFields({
    user: start.user ?? '',
    scope: start.id || start.database ? scopeOf(start) : '',
  });
  const [changed, setChanged] = useState<Partial<Record<Permission, Setting>>>({});
  const set = given.find(grant => grant.user === user && scopeOf(grant) === scope)?.permissions ?? {};
  const permissions = (Object.keys(PERMISSIONS) as Permission[]).filter(
    permission => permission !== 'connect' || scope === GLOBAL || changed.connect,
  );
  const now = (permission: Permission): Setting =>
    changed[permission] ?? (set[permission] === undefined ? '' : set[permission] ? 'yes' : 'no');
  const grant: Action = async writer => {
    if (!permissions.some(permission => permission in changed)) throw new Error('Choose a permission to change.');
    const describe = Object.fromEntries(
      permissions
        .filter(permission => permission in changed)
        .map(permission => [permission, now(permission) === '' ? null : now(permission) === 'yes']),
    );
    const [db, table] = scope.split('.');
    await writer.write(
      scope === GLOBAL
        ? r.grant(user, describe)
        : table
          ? r.db(db).table(table).grant(user, describe)
          : r.db(db).grant(user, describe),
    );
  };
  const inherited = scope === GLOBAL ? 'Not set' : 'Inherit';
  return (
    <Dialog title="Permissions" action="Save" isWide onClose={onClose} onAction={grant}>
      <div class="row wrap fields">
        <SelectField label="User" prompt="Choose a user" options={users} {...bind('user')} />
        <SelectField
          label="Scope"
          prompt="Choose a scope"
          options={scopes.map(name => [name, labelOf(name)] as const)}
          problem={changed.connect && scope !== GLOBAL ? 'Connect can only be set globally.' : undefined}
          {...bind('scope')}
        />
      </div>
      {permissions.map(permission => (
        <div class="row wrap apart" key={permission}>
          <span>
            {PERMISSIONS[permission]}
            {HINTS[permission] && <small class="muted block">{HINTS[permission]}</small>}
          </span>
          <Choice<Setting>
            label={PERMISSIONS[permission]}
            value={now(permission)}
            onChange={one => setChanged({ ...changed, [permission]: one })}
            options={[
              ['yes', 'Allow'],
              ['no', 'Deny'],
              ['', inherited],
            ]}
          />
        </div>
      ))}
    </Dialog>
  );
}
