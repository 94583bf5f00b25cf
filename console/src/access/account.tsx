// Dialog that creates a user or changes a password.
import { useState } from 'preact/hooks';
import { Dialog, Field } from '../components/controls';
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
  const [name, setName] = useState(user ?? '');
  const [password, setPassword] = useState('');
  const save: Action = async writer => {
    if (user !== undefined) return writer.write(system('users').get(user).update({ password }));
    const id = name.trim();
    await writer.write(system('users').insert({ id, password }), `A user named ${id} already exists.`);
    return onCreated?.(id);
  };
  return (
    <Dialog
      title={user === undefined ? 'New user' : `Password of ${user}`}
      action={user === undefined ? 'Create' : 'Save'}
      isReady={name.trim() !== '' && (user === undefined || password !== '')}
      onClose={onClose}
      onAction={save}
    >
      {user === undefined && (
        <Field label="Name">
          <input
            autoFocus
            required
            autocomplete="off"
            autocapitalize="off"
            spellcheck={false}
            value={name}
            onInput={event => setName(event.currentTarget.value)}
          />
        </Field>
      )}
      <Field
        label="Password"
        hint={user === undefined ? 'Without a password, the name alone is enough to log in.' : undefined}
      >
        <input
          type="password"
          required={user !== undefined}
          autoFocus={user !== undefined}
          autocomplete="new-password"
          value={password}
          onInput={event => setPassword(event.currentTarget.value)}
        />
      </Field>
      {user === session.value?.user && <p>You will have to log in again with the new password.</p>}
    </Dialog>
  );
}
