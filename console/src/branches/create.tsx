// Dialog that creates a branch from the current data or from the viewed time.
import type { Action } from '../state/actions';
import { own } from './branch';
import { useState } from 'preact/hooks';
import { formatTime } from '../format';
import { Dialog } from '../components/controls';
import { Check, ChoiceField, TextField, useFields } from '../components/form';
import { type Term, r } from '../reql/terms';
import { viewedTime, viewedMs } from '../state/route';
import type { BranchRow } from '../reql/rows';
import { ConnectSnippet } from './connect';

const HOUR_S = 3600;
const LIFETIMES_S = { day: 24 * HOUR_S, week: 7 * 24 * HOUR_S, ever: null } as const;

export function NewBranch({ onClose }: { onClose: () => void }) {
  const [{ name, of, lifetime, keepsPasswords }, bind] = useFields({
    name: '',
    of: viewedTime.value === null ? 'now' : 'then',
    lifetime: 'week' as keyof typeof LIFETIMES_S,
    keepsPasswords: false,
  });
  const [created, setCreated] = useState<BranchRow>();
  if (created)
    return (
      <Dialog key="made" title={`${created.name} is ready`} onClose={onClose}>
        {created.password && (
          <p>
            In the branch, admin has the password <code>{created.password}</code>. It is shown only once.
          </p>
        )}
        {Object.entries(created.passwords ?? {}).map(([user, password]) => (
          <p key={user}>
            The password of {user} is <code>{password}</code>.
          </p>
        ))}
        <ConnectSnippet branch={created} />
      </Dialog>
    );
  const at = viewedMs();
  const create: Action = async writer => {
    const seconds = LIFETIMES_S[lifetime];
    const expires: Term | null = seconds === null ? null : r.now().add(seconds);
    const row = {
      name,
      expires,
      keep_passwords: keepsPasswords,
      ...(of === 'then' ? { at: viewedTime.value } : {}),
    };
    const response = await writer.write<{ changes: { new_val: BranchRow }[] }>(
      own('branches').insert(row, { returnChanges: true }),
      { ifTaken: `A branch named ${name} already exists.`, repeats: false },
    );
    setCreated(response.changes[0]!.new_val);
    return false;
  };
  return (
    <Dialog title="New branch" action="Create" onClose={onClose} onAction={create}>
      <TextField
        label="Name"
        hint="Letters, digits, - and _"
        title="Start with a letter or a digit, and use no other signs than - and _."
        autoFocus
        required
        maxLength={64}
        pattern="[A-Za-z0-9][A-Za-z0-9_\-]*"
        {...bind('name')}
      />
      {viewedTime.value !== null && (
        <ChoiceField
          label="Data"
          options={[
            ['then', `As of ${at === null ? viewedTime.value : formatTime(at, true)}`],
            ['now', 'As of now'],
          ]}
          {...bind('of')}
        />
      )}
      <ChoiceField
        label="Lifetime"
        options={[
          ['day', 'A day'],
          ['week', 'A week'],
          ['ever', 'Unlimited'],
        ]}
        {...bind('lifetime')}
      />
      <Check {...bind('keepsPasswords')}>Keep this server's passwords</Check>
    </Dialog>
  );
}
