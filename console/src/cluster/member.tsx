// The status and actions of one cluster member.
import { bytes, count, msOf, formatTime } from '../format';
import { Pill } from '../components/controls';
import type { MemberRow } from '../reql/rows';
import { system } from '../reql/terms';
import { write } from '../state/session';

/** Describes how many more servers can fail before the quorum is lost. */
export function faultTolerance(members: MemberRow[]): { text: string; more: string; isBad: boolean } {
  const voters = members.filter(one => one.role === 'voter');
  const up = voters.filter(one => one.health === 'ok' || one.health === 'damaged').length;
  const needed = Math.floor(voters.length / 2) + 1;
  const spare = up - needed;
  if (!members.some(one => one.is_leader) || spare < 0)
    return {
      text: 'No quorum: writes are unavailable',
      more: `${up} of ${voters.length} voters are responding, and ${needed} are needed.`,
      isBad: true,
    };
  const damaged = members.filter(one => one.health === 'damaged');
  if (damaged.length)
    return {
      text: `Damaged storage on ${damaged.map(one => one.name).join(', ')}`,
      more:
        voters.length > 1 && members.some(one => one.health === 'ok')
          ? 'A damaged server takes its rows from a sound one. Its issue on Overview has the details.'
          : 'Some rows cannot be read. The issue on Overview has the command that repairs them.',
      isBad: true,
    };
  if (voters.length === 1)
    return {
      text: 'Single server',
      more: 'The database is unavailable while this server is down. Invite two more to tolerate one failure.',
      isBad: false,
    };
  if (spare === 0)
    return {
      text: 'No further failure can be tolerated',
      more: `${up} of ${voters.length} voters are responding, and ${needed} are needed.`,
      isBad: up < voters.length,
    };
  return {
    text: spare === 1 ? 'One server failure can be tolerated' : `${spare} server failures can be tolerated`,
    more: `${up} of ${voters.length} voters are responding.`,
    isBad: up < voters.length,
  };
}

export type Step = {
  title: string;
  text: string;
  action: string;
  isDestructive?: boolean;
  change: () => Promise<unknown>;
};

function StorageFacts({ member: { storage, health }, isAlone }: { member: MemberRow; isAlone: boolean }) {
  if (!storage) return null;
  const when = (time: unknown) => (time ? formatTime(msOf(time)) : 'none yet');
  return (
    <>
      <dt>Last data check</dt>
      <dd>{when(storage.scrubbed)}</dd>
      {!isAlone && (
        <>
          <dt>Last comparison</dt>
          <dd>{when(storage.compared)}</dd>
        </>
      )}
      {storage.finding && (
        <>
          <dt>{health === 'damaged' ? 'Damage' : 'Repaired damage'}</dt>
          <dd class={health === 'damaged' ? 'bad' : ''} style={{ overflowWrap: 'anywhere' }}>
            {storage.finding.file}: {storage.finding.message} ({when(storage.finding.time)})
          </dd>
        </>
      )}
    </>
  );
}

export function Card({
  member,
  isAlone,
  onStep,
}: {
  member: MemberRow;
  isAlone: boolean;
  onStep: (step: Step) => void;
}) {
  const row = system('members').get(member.id);
  const isHealthy = member.health === 'ok';
  return (
    <section class="card">
      <header>
        <h2 class="row">
          <i class={`dot ${isHealthy ? 'good' : 'bad'}`} />
          <span class="truncate">{member.name}</span>
        </h2>
        {member.is_leader ? (
          <Pill tone="good">leader</Pill>
        ) : (
          <Pill>{member.role === 'voter' ? 'follower' : member.role}</Pill>
        )}
      </header>
      <dl class="facts">
        <dt>Health</dt>
        <dd class={isHealthy ? '' : 'bad'}>{member.health}</dd>
        <dt>Address</dt>
        <dd>{member.address}</dd>
        <dt>Data</dt>
        <dd>
          {member.lag_entries === null
            ? 'unknown'
            : member.lag_entries
              ? `${count(member.lag_entries)} log entries behind`
              : 'up to date'}
        </dd>
        {member.free_disk_bytes !== undefined && (
          <>
            <dt>Free disk</dt>
            <dd>{bytes(member.free_disk_bytes)}</dd>
          </>
        )}
        {!!member.disk?.held_history_bytes && (
          <>
            <dt>Held history</dt>
            <dd>{bytes(member.disk.held_history_bytes)}, for the repair of accidents</dd>
          </>
        )}
        {!!member.disk?.kept_tables.length && (
          <>
            <dt>Kept tables</dt>
            <dd>
              {member.disk.kept_tables.map(kept => (
                <div key={`${kept.log_index} ${kept.table}`}>
                  {kept.db}.{kept.table} ({bytes(kept.bytes)}), dropped {formatTime(msOf(kept.dropped))}
                </div>
              ))}
            </dd>
          </>
        )}
        {member.longest_stall_ms !== undefined && (
          <>
            <dt>Longest pause</dt>
            <dd>{Math.round(member.longest_stall_ms)} ms</dd>
          </>
        )}
        <StorageFacts member={member} isAlone={isAlone} />
        <dt>Version</dt>
        <dd>{member.version}</dd>
        <dt>Joined</dt>
        <dd>{formatTime(msOf(member.joined))}</dd>
      </dl>
      {!isAlone && (
        <div class="row wrap" style={{ marginTop: '12px' }}>
          {member.role === 'voter' && !member.is_leader && isHealthy && (
            <button
              class="button"
              onClick={() =>
                onStep({
                  title: `Transfer leadership to ${member.name}?`,
                  text: 'Writes pause briefly during the transfer.',
                  action: 'Transfer',
                  change: () => write(row.update({ is_leader: true })),
                })
              }
            >
              Make leader
            </button>
          )}
          {member.wanted === 'learner' && (
            <button
              class="button"
              onClick={() =>
                onStep({
                  title: `Promote ${member.name} to voter?`,
                  text: 'It becomes a voter when it has caught up.',
                  action: 'Promote',
                  change: () => write(row.update({ wanted: 'voter' })),
                })
              }
            >
              Promote
            </button>
          )}
          <button
            class="button danger"
            onClick={() =>
              onStep({
                title: `Remove ${member.name}?`,
                text: 'It leaves the cluster permanently. To rejoin, it needs an empty data directory and a new invitation.',
                action: 'Remove',
                isDestructive: true,
                change: () => write(row.delete()),
              })
            }
          >
            Remove
          </button>
        </div>
      )}
    </section>
  );
}
