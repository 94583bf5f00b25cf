import { useState } from 'preact/hooks';
import { Alerts } from '../cluster/alerts';
import { Invite } from '../cluster/invite';
import { Card, type Step, describeQuorum } from '../cluster/member';
import { Sources } from '../cluster/sources';
import { Succession } from '../cluster/succession';
import { ErrorMessage } from '../components/message';
import { bytes, count } from '../format';
import { Dialog, Empty } from '../components/controls';
import { Icon } from '../components/icons';
import { Isolated } from '../components/isolated';
import { send } from '../reql/http';
import type { MemberRow } from '../reql/rows';
import { useQuery } from '../state/query';
import { NOT_CURRENT, loadMembers } from '../state/server';
import { isFenced, session } from '../state/session';

/** This server's log and storage metrics, from /metrics. */
function Metrics() {
  const { value, error } = useQuery(
    async signal =>
      (await (await send('/metrics', { signal })).text())
        .split('\n')
        .filter(line => !line.includes('_timestamp_seconds ')) // the cards show these
        .map(line => /^rewinddb_(log|storage|is_leader|indexes)(\w*) ([\d.e+-]+)$/.exec(line))
        .filter(found => found !== null)
        .map(([, group, name, metric]) => [`${group}${name}`, Number(metric)] as const),
    [],
    5,
  );
  return (
    <div style={{ columns: '320px' }}>
      <ErrorMessage error={error} />
      <dl class="facts">
        {value?.map(([name, metric]) => [
          <dt key={name}>{name.replace(/_bytes$/, '').replaceAll('_', ' ')}</dt>,
          <dd key={`${name}=`}>{name.endsWith('_bytes') ? bytes(metric) : count(metric)}</dd>,
        ])}
      </dl>
    </div>
  );
}

export default function Cluster() {
  const { value, error } = useQuery(loadMembers, [], 4);
  const [removal, setRemoval] = useState<{ others: MemberRow[]; isConfirmed: boolean }>(); // of this console's member
  const [step, setStep] = useState<Step>();
  const [isInviting, setInviting] = useState(false);
  const [isOpen, setOpen] = useState(false);
  if (removal)
    return (
      <div class="page">
        <h1>Cluster</h1>
        <Empty
          title={`${session.value!.server} ${removal.isConfirmed ? 'was removed from the cluster' : 'stopped responding during its removal'}`}
        >
          <p>
            A removed member stops, and this one served the console. To see the result, open that of another member:{' '}
            {removal.others.map(one => `${one.name} (host ${one.address.replace(/:\d+$/, '')})`).join(', ')}.
          </p>
        </Empty>
      </div>
    );
  const tolerance = error
    ? { text: 'The state of the cluster is unknown', more: '', isBad: true }
    : value?.length
      ? describeQuorum(value)
      : undefined;
  const state =
    isFenced.value && !tolerance?.isBad
      ? { text: NOT_CURRENT, more: '“Failover to a standby”, below, has the next step.', isBad: true }
      : tolerance;
  return (
    <div class="page">
      <header class="row wrap apart">
        <div>
          <h1 class="sr-only">Cluster</h1>
          {state && (
            <p class={`headline ${state.isBad ? 'bad' : ''}`} role={state.isBad ? 'alert' : undefined}>
              {state.text}
            </p>
          )}
          {state && <p class="muted">{state.more}</p>}
        </div>
        <button class="button" onClick={() => setInviting(true)}>
          <Icon name="plus" size={16} />
          Invite a server
        </button>
      </header>
      <ErrorMessage error={error} />
      <div class="cards">
        {value?.map(member => (
          <Isolated key={member.id} name={`The server ${member.name}`}>
            <Card
              member={member}
              isAlone={value.length === 1}
              onStep={setStep}
              onRemoved={
                member.name === session.value!.server
                  ? isConfirmed => setRemoval({ others: value.filter(one => one !== member), isConfirmed })
                  : undefined
              }
            />
          </Isolated>
        ))}
      </div>
      <Isolated name="The failover state">
        <Succession />
      </Isolated>
      <Isolated name="The alerts">
        <Alerts />
      </Isolated>
      <Isolated name="Live replication">
        <Sources />
      </Isolated>
      <details class="card" onToggle={event => setOpen(event.currentTarget.open)}>
        <summary>
          <h2 style={{ display: 'inline' }}>Log and storage of this server</h2>
        </summary>
        {isOpen && <Metrics />}
      </details>
      {step && (
        <Dialog
          title={step.title}
          action={step.action}
          isDestructive={step.isDestructive}
          onClose={() => setStep(undefined)}
          onAction={step.change}
        >
          <p>{step.text}</p>
        </Dialog>
      )}
      {isInviting && <Invite onClose={() => setInviting(false)} />}
    </div>
  );
}
