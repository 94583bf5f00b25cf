// Dialog that creates a join token for a new server.
import { useState } from 'preact/hooks';
import { CopyButton, Dialog, Field } from '../components/controls';
import type { InvitationRow } from '../reql/rows';
import { system } from '../reql/terms';
import type { Action } from '../state/actions';

export function Invite({ onClose }: { onClose: () => void }) {
  const [token, setToken] = useState<string>();
  const [hours, setHours] = useState(24);
  const [learner, setLearner] = useState(false);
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
      system('invitations').insert({ hours, learner }, { returnChanges: true }),
    );
    setToken(response.changes[0]!.new_val.token);
    return false;
  };
  return (
    <Dialog title="Invite a server" action="Invite" onClose={onClose} onAction={invite}>
      <Field label="Validity in hours">
        <input
          type="number"
          min={1}
          max={720}
          required
          value={hours}
          onInput={event => setHours(Number(event.currentTarget.value))}
        />
      </Field>
      <label class="check">
        <input type="checkbox" checked={learner} onChange={event => setLearner(event.currentTarget.checked)} />
        Join as a learner, which replicates the data but does not vote
      </label>
    </Dialog>
  );
}
