// Lists and restores dropped tables.
import { day } from '../format';
import { notify } from '../components/controls';
import { startJob, waitForJob } from '../components/jobs';
import type { DropRow, RestoreJob } from '../reql/rows';
import type { DatabaseName } from '../state/catalog';
import { span } from '../state/activity';
import { serverStatus } from '../state/server';

/** logIndex: the log index of the drop; by default, the latest drop of that name. */
export async function undrop(what: string, reload: () => void, logIndex?: number): Promise<void> {
  try {
    notify(`Restoring ${what} …`);
    const request = logIndex === undefined ? { undrop: what } : { to: `before-drop:${what}@${logIndex}`, table: what };
    const job = await waitForJob<RestoreJob>('restores', await startJob('restores', request));
    const where = job.into === undefined ? '.' : [` in ${job.into}.`, ...(job.warnings ?? [])].join(' ');
    notify(`${what} was restored${where}`);
    reload();
  } catch (error) {
    notify(`${what} could not be restored: ${(error as Error).message}`);
  }
}

/** Describes how long the vault with the longest retention can restore the current state. */
export function keptUntil(): string {
  const days = (serverStatus.value?.vaults ?? []).map(vault =>
    vault.retention ? Number(vault.retention.window_days ?? 0) : Infinity,
  );
  const longest = Math.max(...days);
  return Number.isFinite(longest) && longest > 0
    ? `until ${day(Date.now() + longest * 86_400_000)}`
    : 'as long as a vault retains this point in time';
}

/** The latest drop of each table that does not exist now. Empty until the current `databases` have loaded. */
export function droppedTables(databases: DatabaseName[] | undefined): DropRow[] {
  if (databases === undefined) return [];
  const existing = new Set(databases.flatMap(db => db.tables.flatMap(table => [table.id, `${db.name}.${table.name}`])));
  const dropped = new Map(
    (span.value?.activity?.drops ?? [])
      .filter(drop => !existing.has(drop.uuid) && !existing.has(drop.table))
      .map(drop => [drop.uuid, drop]),
  );
  return [...dropped.values()].sort((a, b) => b.log_index - a.log_index);
}
