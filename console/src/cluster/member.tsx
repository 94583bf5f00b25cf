// The status and actions of one cluster member.
import { bytes, formatTime, msOf, plural } from '../format';
import { Pill } from '../components/controls';
import { Message } from '../components/message';
import { Unreachable } from '../reql/http';
import type { MemberRow } from '../reql/rows';
import { system } from '../reql/terms';
import type { Action } from '../state/actions';

/** Such as "unreachable since 12:00:05 (Connection refused)". */
const healthOf = ({ health, last_heard: heard, link_error: cause }: MemberRow): string =>
  `${health}${heard ? ` since ${formatTime(msOf(heard), true)}` : ''}${cause && health === 'unreachable' ? ` (${cause})` : ''}`;

export const describeHealth = (member: MemberRow): string => `${member.name}: ${healthOf(member)}`;

/** Words the server's conclusion about the quorum. */
export function describeQuorum(members: MemberRow[]): { text: string; more: string; isBad: boolean } {
  const { state, voters, reachable, needed, spare } = members[0]!.quorum;
  const unwell = members.filter(one => one.health !== 'ok');
  const more = [
    voters > 1 ? `${reachable} of ${voters} voters are responding, and ${needed} are needed` : [],
    unwell.map(describeHealth),
  ]
    .flat()
    .map(sentence => `${sentence}.`)
    .join(' ');
  const damaged = members.filter(one => one.health === 'damaged').map(one => one.name);
  const problem = {
    lost: 'No quorum: writes are unavailable',
    electing: 'There is no leader: writes wait for an election',
    stalled: 'Writes are stalled',
    available: damaged.length ? `Damaged storage on ${damaged.join(', ')}` : '',
  }[state];
  if (problem) return { text: problem, more: `${more} The issues on Overview have the details.`, isBad: true };
  const isBad = unwell.length > 0;
  if (voters === 1)
    return {
      text: 'Single server',
      more: more || 'The database is unavailable while this server is down. Invite two more to tolerate one failure.',
      isBad,
    };
  const failures = ['No further failure', 'One server failure'][spare] ?? `${spare} server failures`;
  return { text: `${failures} can be tolerated`, more, isBad };
}

export type Step = {
  title: string;
  text: string;
  action: string;
  isDestructive?: boolean;
  change: Action;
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
            <Message text={`${storage.finding.file}: ${storage.finding.message} (${when(storage.finding.time)})`} />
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
  onRemoved,
}: {
  member: MemberRow;
  isAlone: boolean;
  onStep: (step: Step) => void;
  /** Set for the member that serves this console, which may stop before it responds. */
  onRemoved: ((isConfirmed: boolean) => void) | undefined;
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
        <dd class={isHealthy ? '' : 'bad'}>{healthOf(member)}</dd>
        <dt>Address</dt>
        <dd>{member.address}</dd>
        <dt>Data</dt>
        <dd>
          {member.lag_entries === null
            ? 'unknown'
            : member.lag_entries
              ? `${plural(member.lag_entries, 'log entry', 'log entries')} behind`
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
                  change: writer => writer.write(row.update({ is_leader: true })),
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
                  change: writer => writer.write(row.update({ wanted: 'voter' })),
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
                change: writer =>
                  writer.write(row.delete(), { repeats: onRemoved === undefined }).then(
                    () => onRemoved?.(true),
                    (error: Error) => {
                      if (!onRemoved || !(error instanceof Unreachable)) throw error;
                      onRemoved(false);
                    },
                  ),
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
