// Dialog that creates a user or changes a password.
import { Dialog } from '../components/controls';
import { TextField, useFields } from '../components/form';
import { system } from '../reql/terms';
import type { Action } from '../state/actions';
import { session } from '../state/session';

/** user: the user whose password is changed; undefined creates a new user. */
export function AccountDialog({
  user,
  onClose,
  onCreated,
}: {
  user?: string;
  onClose: () => void;
  onCreated?: (name: string) => void;
}) {
  const [{ id, password }, bind] = useFields({ id: '', password: '' });
  const save: Action = async writer => {
    if (user !== undefined) return writer.write(system('users').get(user).update({ password }), { repeats: false });

    await writer.write(system('users').insert({ id, password }), {
      ifTaken: `A user named ${id} already exists.`,
      repeats: false,
    });
    return onCreated?.(id);
  };
  return (
    <Dialog
      title={user === undefined ? 'New user' : `Password of ${user}`}
      action={user === undefined ? 'Create' : 'Save'}
      onClose={onClose}
      onAction={save}
    >
      {user === undefined && <TextField label="Name" autoFocus required {...bind('id')} />}
      <TextField
        label="Password"
        hint={user === undefined ? 'Without a password, the name alone is enough to log in.' : undefined}
        type="password"
        required={user !== undefined}
        autoFocus={user !== undefined}
        autocomplete="new-password"
        {...bind('password')}
      />
      {user === session.value?.user && <p>You will have to log in again with the new password.</p>}
    </Dialog>
  );
}
