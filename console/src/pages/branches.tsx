import { useState } from 'preact/hooks';
import { NewBranch } from '../branches/create';
import { ConnectSnippet } from '../branches/connect';
import { BranchDiff } from '../branches/diff';
import { describeOrigin, own } from '../branches/branch';
import { ErrorMessage } from '../components/message';
import { ago, bytes, msOf, seconds } from '../format';
import { Dialog, Empty, Pill } from '../components/controls';
import { Icon } from '../components/icons';
import { Isolated } from '../components/isolated';
import { Menu } from '../components/menu';
import type { BranchRow } from '../reql/rows';
import { system } from '../reql/terms';
import { useQuery } from '../state/query';
import { href, path, setParams, query } from '../state/route';
import { branchUrl } from '../state/branch';
import { fetchNow } from '../state/session';
import { notify } from '../state/toasts';

const POLL_S = 5;
const NEW = 'new';

interface Step {
  branch: BranchRow;
  kind: 'reset' | 'drop';
}

function Card({ branch, onStep }: { branch: BranchRow; onStep: (step: Step) => void }) {
  const { name, state, port, expires } = branch;
  const isMade = port !== undefined,
    isBad = state === 'failed' || state === 'port taken';
  return (
    <section class="card stack tight" aria-label={name}>
      <header class="row apart">
        <h2 class="truncate">{name}</h2>
        <span class="row">
          <Pill tone={isBad ? 'bad' : state === 'awake' ? 'good' : ''}>{state}</Pill>
          {isMade && (
            <Menu label={`Actions for ${name}`}>
              <button onClick={() => onStep({ branch, kind: 'reset' })}>Reset</button>
              <button class="bad" onClick={() => onStep({ branch, kind: 'drop' })}>
                Delete
              </button>
            </Menu>
          )}
        </span>
      </header>
      {isMade ? (
        <>
          <dl class="facts">
            <dt>Data</dt>
            <dd>{describeOrigin(branch)}</dd>
            <dt>Age</dt>
            <dd>
              created {ago(msOf(branch.made))}
              {expires ? `, expires in ${seconds((msOf(expires) - Date.now()) / 1000)}` : ', never expires'}
            </dd>
            <dt>Disk</dt>
            <dd>
              {bytes(branch.own_bytes!)} of its own, {bytes(branch.shared_bytes!)} shared with the server
            </dd>
          </dl>
          <ConnectSnippet branch={branch} />
          <div class="row">
            <a class="button" href={branchUrl(name, 'data')}>
              <Icon name="data" size={16} />
              Browse
            </a>
            <a class="button" href={branchUrl(name, 'explore')}>
              <Icon name="explore" size={16} />
              Query
            </a>
            <a class="button" href={href(['branches', name])}>
              <Icon name="time" size={16} />
              Diff
            </a>
          </div>
        </>
      ) : (
        <p class="muted">It will be ready soon.</p>
      )}
    </section>
  );
}

function OtherMembers({ shown }: { shown: BranchRow[] }) {
  const { value, error } = useQuery(
    signal => fetchNow<BranchRow[]>(system('branches').orderBy('name').coerceTo('array'), {}, signal),
    [],
    POLL_S,
  );
  const others = value?.filter(branch => branch.server && branch.server !== shown[0]?.server) ?? [];
  if (others.length === 0) return <ErrorMessage error={error} />;
  return (
    <p class="muted">
      The consoles of other members have these branches:{' '}
      {others.map(branch => `${branch.name} (on ${branch.server})`).join(', ')}.
    </p>
  );
}

export default function Branches() {
  const { value, error } = useQuery(
    signal => fetchNow<BranchRow[]>(own('branches').orderBy('name').coerceTo('array'), {}, signal),
    [],
    POLL_S,
  );
  const [step, setStep] = useState<Step>();
  const [, compared] = path.value;
  if (compared) return <BranchDiff name={compared} names={value?.map(branch => branch.name) ?? []} />;
  const create = (
    <button class="button main" onClick={() => setParams({ [NEW]: '' })}>
      <Icon name="plus" size={16} />
      New branch
    </button>
  );
  return (
    <div class="page">
      <header class="row wrap apart">
        <h1>Branches</h1>
        {value && value.length > 0 && create}
      </header>
      <ErrorMessage error={error} />
      {value?.length === 0 && (
        <Empty title="This server has no branches">
          <p>
            A branch is a writable copy of the whole database, ready in a second and served on its own port. Use one for
            staging with real data, to rehearse a migration, or to investigate an incident.
          </p>
          {create}
        </Empty>
      )}
      <div class="cards">
        {value?.map(branch => (
          <Isolated key={branch.name} name={`The branch ${branch.name}`}>
            <Card branch={branch} onStep={setStep} />
          </Isolated>
        ))}
      </div>
      {value && <OtherMembers key={value.length} shown={value} />}
      {query.value.has(NEW) && <NewBranch onClose={() => setParams({ [NEW]: null })} />}
      {step && (
        <Dialog
          title={step.kind === 'drop' ? `Delete ${step.branch.name}?` : `Reset ${step.branch.name}?`}
          isDestructive
          action={step.kind === 'drop' ? 'Delete' : 'Reset'}
          onClose={() => setStep(undefined)}
          onAction={async writer => {
            const branch = own('branches').get(step.branch.name);
            await writer.write(step.kind === 'drop' ? branch.delete() : branch.update({ reset: true }), {
              repeats: false,
            });
            notify(`${step.branch.name} was ${step.kind === 'drop' ? 'deleted' : 'reset'}.`);
          }}
        >
          <p>
            {step.kind === 'drop'
              ? 'Its changes are lost and its clients are disconnected. The server’s data is not affected.'
              : 'It is recreated from its source. Its changes are lost; its port and passwords are kept.'}
          </p>
        </Dialog>
      )}
    </div>
  );
}
