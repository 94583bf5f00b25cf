// The headline of the overview: recovery window, RPO and last drill.
import { seconds, formatTime } from '../format';
import { Icon } from '../components/icons';
import { href } from '../state/route';
import { span } from '../state/activity';
import { recoveryWindow, serverStatus } from '../state/server';

/** Describes the current RPO. gapS: the archive lag in seconds. */
const describeRpo = (gapS: number): string =>
  gapS === Infinity
    ? 'No vault is receiving changes.'
    : `If this server were lost now, ${gapS < 1 ? 'less than 1 s' : `at most ${seconds(Math.ceil(gapS))}`} of changes would be lost.`;

export function Summary() {
  const status = serverStatus.value;
  if (!status) return <p class="headline muted">Loading the server's status …</p>;
  if (!status.vaults.length) {
    const since = span.value?.activity?.since; // from the local log
    return (
      <div class="row wrap apart">
        <p class="headline">
          {since
            ? `You can restore any point in time since ${formatTime(Date.parse(since))}, `
            : 'There is no vault yet. '}
          <span class="muted">
            {since
              ? 'but only while this disk works. A vault stores the history elsewhere.'
              : 'With one, you can restore any point in time.'}
          </span>
        </p>
        <a class="button main" href={href(['backups'])}>
          <Icon name="plus" size={16} />
          Add a vault
        </a>
      </div>
    );
  }
  if (recoveryWindow.value === null)
    return status.vaults.some(vault => vault.inventory === null) ? (
      <p class="headline muted">Reading the vault …</p>
    ) : (
      <p class="headline">
        There is no backup yet. <span class="muted">After the first one, you can restore any point in time.</span>
      </p>
    );
  const { since, gap } = recoveryWindow.value;
  const drill = Object.values(status.drill?.result ?? {})[0];
  return (
    <p class="headline">
      {status.issues.length ? '' : 'All good. '}You can restore any point in time since {formatTime(since)}.{' '}
      <span class="muted">
        {describeRpo(gap)}{' '}
        {drill ? (
          `Recovery was tested and took ${seconds(Number(drill.restore_seconds))}.`
        ) : (
          <>
            Recovery is <a href={href(['backups'])}>not tested yet</a>.
          </>
        )}
      </span>
    </p>
  );
}
