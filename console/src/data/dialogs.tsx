// Dialogs that create, rename or drop a database or table.
import { Dialog } from '../components/controls';
import { NAME, TextField, useFields } from '../components/form';
import { day, plural } from '../format';
import { r } from '../reql/terms';
import { dialog } from '../state/data_dialog';
import { go } from '../state/route';
import type { DatabaseName } from '../state/catalog';
import { recoveryWindow, serverStatus } from '../state/server';
import { openBranch } from '../state/branch';
import { isAdmin } from '../state/session';
import { notify } from '../state/toasts';

/** Describes how long the vault with the longest retention can restore the current state. */
function keptUntil(): string {
  const days = (serverStatus.value?.vaults ?? []).map(vault =>
    vault.retention ? Number(vault.retention.window_days ?? 0) : Infinity,
  );
  const longest = Math.max(...days);
  return Number.isFinite(longest) && longest > 0
    ? `until ${day(Date.now() + longest * 86_400_000)}`
    : 'as long as a vault retains this point in time';
}

export function DataDialog({ databases }: { databases: DatabaseName[] }) {
  const [{ name, key }, bind] = useFields({ name: '', key: 'id' });
  const request = dialog.value;
  const close = (): void => {
    dialog.value = null;
  };
  const nameField = { required: true, autoFocus: true, maxLength: 128, ...NAME, ...bind('name') };
  if (request === null) return null;
  if (request.kind === 'database') {
    return (
      <Dialog
        title="New database"
        action="Create"
        onClose={close}
        onAction={async writer => {
          await writer.write(r.dbCreate(name));
          go(['data', name]);
        }}
      >
        <TextField label="Name" {...nameField} />
      </Dialog>
    );
  }
  if (request.kind === 'table') {
    return (
      <Dialog
        title={`New table in ${request.db}`}
        action="Create"
        onClose={close}
        onAction={async writer => {
          await writer.write(r.db(request.db).tableCreate(name, { primaryKey: key }));
          go(['data', request.db, name]);
        }}
      >
        <TextField label="Name" {...nameField} />
        <TextField
          label="Primary key"
          hint="The field that identifies a document. It cannot be changed later."
          required
          {...bind('key')}
        />
      </Dialog>
    );
  }
  if (request.kind === 'rename') {
    return (
      <Dialog
        title={`Rename ${request.db}`}
        action="Rename"
        onClose={close}
        onAction={async writer => {
          await writer.write(r.db(request.db).config().update({ name }));
          go(['data', name]);
        }}
      >
        <TextField label="New name" hint="Programs that use the old name stop working." {...nameField} />
      </Dialog>
    );
  }
  const what = request.table === undefined ? request.db : `${request.db}.${request.table}`;
  const tables =
    databases
      .find(one => one.name === request.db)
      ?.tables.filter(one => request.table === undefined || one.name === request.table) ?? [];
  const areCounted = tables.every(one => one.rows !== undefined);
  const rows = tables.reduce((sum, one) => sum + (one.rows ?? 0), 0);
  return (
    <Dialog
      title={`Drop ${what}?`}
      isDestructive
      action="Drop"
      isReady={name === (request.table ?? request.db)}
      onClose={close}
      onAction={async writer => {
        await writer.write(
          request.table === undefined ? r.dbDrop(request.db) : r.db(request.db).tableDrop(request.table),
        );
        go(['data']);
        notify(
          `${what} was dropped.`,
          isAdmin.value && recoveryWindow.value && tables.length ? 'Undrop' : undefined,
          later => later.start({ table: 'restores', title: `Undrop ${what}`, row: { undrop: what } }),
        );
      }}
    >
      <p>
        {request.table === undefined ? `${plural(tables.length, 'table')} with ` : ''}
        {areCounted ? plural(rows, 'document') : request.table === undefined ? 'all documents' : 'All documents'} will
        be deleted.{' '}
        {openBranch !== null ? (
          `This affects only the branch ${openBranch}.`
        ) : !isAdmin.value ? (
          'Only admin can restore them.'
        ) : recoveryWindow.value ? (
          <>Undrop can restore them {keptUntil()}.</>
        ) : (
          <strong class="bad">
            There is no vault. They can be restored only while the local log still covers them.
          </strong>
        )}
      </p>
      <TextField label={`Type ${request.table ?? request.db} to confirm`} autoFocus {...bind('name')} />
    </Dialog>
  );
}
