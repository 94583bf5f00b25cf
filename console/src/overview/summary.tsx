// The headline of the overview: recovery window, RPO and last drill.
import { ErrorMessage } from '../components/message';
import { ago, formatTime, msOf, seconds } from '../format';
import { Icon } from '../components/icons';
import { mayWriteSystem } from '../state/permissions';
import { href } from '../state/route';
import {
  NOT_CURRENT,
  type Vault,
  isUnavailable,
  issues,
  recoveryWindow,
  serverStatus,
  statusError,
} from '../state/server';
import { isFenced, isLeaderless } from '../state/session';
import { Coverage, partialBackups, wholeSince } from './coverage';

/** Describes the RPO for the largest failure that one of the vaults is known to survive. */
function describeRpo(vaults: Vault[]): string | undefined {
  for (const [storage, lost] of [
    ['remote', 'this server'],
    ['local', "the data's disk"],
  ]) {
    const gapS = Math.min(...vaults.filter(vault => vault.storage === storage).map(vault => vault.gap!));
    if (gapS === Infinity) continue;
    const changes = gapS < 1 ? 'less than 1 s' : `at most ${seconds(Math.ceil(gapS))}`;
    const limit = storage === 'local' ? ' The backups are on the same machine.' : '';
    return `If ${lost} were lost now, ${changes} of changes would be lost.${limit}`;
  }
}

function Exposure({ vaults }: { vaults: Vault[] }) {
  if (!vaults.length) return <>No vault is receiving changes.</>;
  const temporary = vaults.find(vault => vault.storage_warning);
  if (temporary) return <strong class="bad">{temporary.storage_warning!.replaceAll('`', '')}</strong>;
  if (vaults.some(vault => !vault.storage)) return <>It is unknown whether the backups would survive this disk.</>;
  return (
    <>
      <strong class="bad">The current backups are on the same disk as the data, and would be lost with it.</strong>{' '}
      <a href={href(['backups'])}>Add a vault elsewhere</a>.
    </>
  );
}

export function Summary() {
  const status = serverStatus.value;
  return (
    <>
      <Headline />
      {status && !isLeaderless.value && !statusError.value && !isFenced.value && (
        <Coverage vaults={status.vaults} wholeMs={recoveryWindow.value?.since} restorable={status.restorable} />
      )}
    </>
  );
}

function Headline() {
  const status = serverStatus.value;
  if (isLeaderless.value)
    return (
      <p class="headline">
        Writes are unavailable. <span class="muted">The state of the backups is unknown until there is a leader.</span>
      </p>
    );
  if (isFenced.value) return <p class="headline bad">{NOT_CURRENT}.</p>;
  if (statusError.value)
    return (
      <>
        <p class="headline bad">The state of the backups is unknown.</p>
        <ErrorMessage error={new Error(statusError.value.message)} />
      </>
    );
  if (!status) return <p class="headline muted">Loading the server's status …</p>;
  if (!status.vaults.length) {
    const since = status.restorable.find(row => row.id === 'everything')?.since; // from the local log
    return (
      <div class="row wrap apart">
        <p class="headline">
          {since ? `You can restore any point in time since ${formatTime(msOf(since))}. ` : 'There is no vault yet. '}
          <span class="muted">
            {since
              ? 'That holds only while this disk works. A vault stores the history elsewhere.'
              : 'With one, the history survives the loss of this disk.'}
          </span>
        </p>
        {mayWriteSystem('vaults') && (
          <a class="button main" href={href(['backups'])}>
            <Icon name="plus" size={16} />
            Add a vault
          </a>
        )}
      </div>
    );
  }
  const unavailable = status.vaults.filter(isUnavailable).map(vault => vault.name);
  if (recoveryWindow.value === null && unavailable.length)
    return (
      <p class="headline">
        No backup is available.{' '}
        <span class="muted">
          The server cannot use {unavailable.length > 1 ? 'the vaults' : 'the vault'} {unavailable.join(', ')}.
        </span>
      </p>
    );
  if (recoveryWindow.value === null && partialBackups(status.vaults).size)
    return (
      <p class="headline">
        The backups cover only a part of the data.{' '}
        <span class="muted">
          To recover the whole cluster, <a href={href(['backups'])}>back up all databases</a>.
        </span>
      </p>
    );
  if (recoveryWindow.value === null)
    return status.vaults.some(vault => vault.inventory === null) ? (
      <p class="headline muted">Reading the vault …</p>
    ) : (
      <p class="headline">
        There is no usable backup. <span class="muted">After the next one, you can restore any point in time.</span>
      </p>
    );
  const { since, archiving } = recoveryWindow.value;
  const rpo = describeRpo(archiving);
  const doubts = status.vaults
    .flatMap(one =>
      one.restore_problem ? `A restore from the vault ${one.name} may fail: ${one.restore_problem}.` : [],
    )
    .join(' ');
  if (doubts && status.vaults.every(one => one.restore_problem || isUnavailable(one)))
    return <p class="headline bad">{doubts}</p>;
  const drills = status.vaults.flatMap(one => (one.last_drill?.state === 'successful' ? one.last_drill : []));
  const drill = drills.sort((a, b) => msOf(b.time) - msOf(a.time))[0];
  return (
    <p class="headline">
      {issues.value.length || doubts || !rpo ? '' : 'All good. '}You can restore any point in time since{' '}
      {formatTime(Math.min(since, wholeSince(status.restorable)))}.{' '}
      <span class="muted">
        {rpo ?? <Exposure vaults={archiving} />}{' '}
        {doubts ? (
          <strong class="bad">{doubts}</strong>
        ) : drill ? (
          `Recovery was tested ${ago(msOf(drill.time))} and took ${seconds(drill.restore_seconds ?? 0)}.`
        ) : (
          <>
            Recovery is <a href={href(['backups'])}>not tested yet</a>.
          </>
        )}
      </span>
    </p>
  );
}
