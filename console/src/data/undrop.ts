// Tables that were dropped, and how they come back.
import { day } from '../format';
import { tell } from '../parts/controls';
import { begin, finished } from '../parts/jobs';
import type { DatabaseName } from '../state/names';
import { type Drop, span } from '../state/past';
import { vitals } from '../state/server';

/** logIndex: of the drop; without it, the newest one of that name. */
export async function undrop(what: string, reload: () => void, logIndex?: number): Promise<void> {
  try {
    tell(`Bringing back ${what} …`);
    const order = logIndex === undefined ? { undrop: what } : { to: `before-drop:${what}@${logIndex}`, table: what };
    await finished('restores', await begin('restores', order));
    tell(`${what} is back.`);
    reload();
  } catch (error) {
    tell(`${what} could not be brought back: ${(error as Error).message}`);
  }
}

/** For how long the vault that keeps most keeps this moment. */
export function keptUntil(): string {
  const days = (vitals.value?.vaults ?? []).map(vault =>
    vault.retention ? (vault.retention.window_days ?? 0) : Infinity,
  );
  const most = Math.max(...days);
  return Number.isFinite(most) && most > 0
    ? `until ${day(Date.now() + most * 86_400_000)}`
    : 'as long as a vault keeps this moment';
}

/** The newest drop of each table that is not there now; several may have had one name. databases: those of now; none are gone while they are not known. */
export function goneTables(databases: DatabaseName[] | undefined): Drop[] {
  if (databases === undefined) return [];
  const there = new Set(databases.flatMap(db => db.tables.flatMap(table => [table.id, `${db.name}.${table.name}`])));
  const gone = new Map(
    (span.value?.activity?.drops ?? [])
      .filter(drop => !there.has(drop.uuid) && !there.has(drop.table))
      .map(drop => [drop.uuid, drop]),
  );
  return [...gone.values()].sort((a, b) => b.log_index - a.log_index);
}
