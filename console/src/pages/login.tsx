import { useState } from 'preact/hooks';
import { Field } from '../components/form';
import { Icon } from '../components/icons';
import { ErrorMessage } from '../components/message';
import { go, page } from '../state/route';
import { logIn, session } from '../state/session';

export function Login() {
  const [error, setError] = useState<string>();
  const [isBusy, setBusy] = useState(false);
  const enter = async (event: SubmitEvent): Promise<void> => {
    event.preventDefault();
    const form = new FormData(event.currentTarget as HTMLFormElement);
    setBusy(true);
    const refusal = await logIn(String(form.get('user')), String(form.get('password')));
    setError(refusal);
    setBusy(false);
    if (refusal === undefined && page.value === 'login') go([]);
  };
  return (
    <main class="login">
      <form onSubmit={enter}>
        <h1 class="brand">
          <Icon name="time" size={28} />
          RewindDB
        </h1>
        <p class="muted">Log in as a user of this database.</p>
        <Field label="User">
          <input
            name="user"
            defaultValue="admin"
            autocomplete="username"
            required
            autocapitalize="off"
            spellcheck={false}
          />
        </Field>
        <Field label="Password">
          <input name="password" type="password" autocomplete="current-password" autoFocus />
        </Field>
        <ErrorMessage error={error === undefined ? undefined : new Error(error)} />
        <button class="button main" disabled={isBusy}>
          Log in
        </button>
        {session.value?.user && (
          <button type="button" class="button plain" onClick={() => go([])}>
            Continue as {session.value.user}
          </button>
        )}
      </form>
    </main>
  );
}
