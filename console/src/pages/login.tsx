import { useState } from 'preact/hooks';
import { Form, TextField, useFields } from '../components/form';
import { Icon } from '../components/icons';
import { ErrorMessage } from '../components/message';
import { useAction } from '../state/actions';
import { go, page } from '../state/route';
import { logIn, session } from '../state/session';

export function Login() {
  const [{ user, password }, bind] = useFields({ user: 'admin', password: '' });
  const [error, setError] = useState<Error>();
  const { isBusy, run } = useAction(setError);
  const enter = async (): Promise<void> => {
    setError(undefined);
    await logIn(user, password);
    if (page.value === 'login') go([]);
  };
  return (
    <main class="login">
      <Form onValid={() => run(enter)}>
        <h1 class="brand">
          <Icon name="time" size={28} />
          RewindDB
        </h1>
        <p class="muted">Log in as a user of this database.</p>
        <TextField label="User" required autocomplete="username" {...bind('user')} />
        <TextField label="Password" type="password" autocomplete="current-password" autoFocus {...bind('password')} />
        <ErrorMessage error={error} />
        <button class="button main" aria-disabled={isBusy}>
          Log in
        </button>
        {session.value?.user && (
          <button type="button" class="button plain" onClick={() => go([])}>
            Continue as {session.value.user}
          </button>
        )}
      </Form>
    </main>
  );
}
