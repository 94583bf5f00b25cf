// Dialog that creates a join token for a new server.
import { useState } from 'preact/hooks';
import { CopyButton, Dialog } from '../components/controls';
import { Check, TextField, useFields } from '../components/form';
import type { InvitationRow } from '../reql/rows';
import { system } from '../reql/terms';
import type { Action } from '../state/actions';

export function Invite({ onClose }: { onClose: () => void }) {
  const [token, setToken] = useState<string>();
  const [{ hours, learner }, bind] = useFields({ hours: '24', learner: false });
  if (token !== undefined) {
    const command = `rewinddb serve --join ${token}`;
    return (
      <Dialog key="token" title="Run this on the new server" isWide onClose={onClose}>
        <p>
          Its data directory must be empty. The token can be used once, within {hours} hours. Keep it secret: it lets a
          server join the cluster.
        </p>
        <textarea
          class="code"
          readOnly
          aria-label="Command"
          value={command}
          style={{ minHeight: '120px' }}
          onFocus={event => event.currentTarget.select()}
        />
        <CopyButton text={command} />
      </Dialog>
    );
  }
  const invite: Action = async writer => {
    const response = await writer.write<{ changes: { new_val: Required<InvitationRow> }[] }>(
      system('invitations').insert({ hours: Number(hours), learner }, { returnChanges: true }),
      { repeats: false },
    );
    setToken(response.changes[0]!.new_val.token);
    return false;
  };
  return (
    <Dialog title="Invite a server" action="Invite" onClose={onClose} onAction={invite}>
      <TextField label="Validity in hours" type="number" min={1} max={720} required {...bind('hours')} />
      <Check {...bind('learner')}>Join as a learner, which replicates the data but does not vote</Check>
    </Dialog>
  );
}
