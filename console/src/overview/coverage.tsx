// What the backups cover, and from when a write can be undone.
import { ago, formatTime, msOf } from '../format';
import { type Restorable, type Vault, isUnavailable } from '../state/server';

const EVERYTHING = 'everything';

/** The time since which all tables can be restored, from a vault or from the server's own history. */
export const wholeSince = (rows: Restorable[]): number =>
  rows.length === 1 && rows[0]!.since !== null ? msOf(rows[0]!.since) : Infinity;

/** The databases and tables that have backups of their own, with the time since which a vault can restore each. */
export function partialBackups(vaults: Vault[]): Map<string, number> {
  const found = new Map<string, number>();
  for (const vault of vaults.filter(one => !isUnavailable(one)))
    for (const { selection, since_ms: sinceMs } of vault.inventory?.reaches ?? [])
      for (const name of selection) found.set(name, Math.min(sinceMs, found.get(name) ?? Infinity));
  return found;
}

function describeBackups(vaults: Vault[], wholeMs: number | undefined): string {
  const parts = [...partialBackups(vaults)]
    .filter(([, sinceMs]) => sinceMs < (wholeMs ?? Infinity))
    .map(([name, sinceMs]) => `the ${name.includes('.') ? 'table' : 'database'} ${name}, since ${formatTime(sinceMs)}`);
  if (vaults.length && vaults.every(vault => vault.last_drill?.state === 'failed'))
    return 'Unknown until a drill passes.';
  if (wholeMs !== undefined) return `${[`All databases, since ${formatTime(wholeMs)}`, ...parts].join('; ')}.`;
  if (vaults.some(vault => isUnavailable(vault) || vault.inventory === null))
    return parts.length
      ? `At least ${parts.join('; ')}. Not all vaults could be read.`
      : 'Unknown until the vault can be read.';
  return parts.length ? `Only ${parts.join('; ')}.` : 'Nothing.';
}

/** What the vaults hold is known from their last listings. */
function describeAge(vaults: Vault[]): string {
  const seen = vaults.flatMap(({ inventory }) => (inventory ? msOf(inventory.seen) : []));
  return seen.length ? `Checked ${ago(Math.min(...seen))}.` : '';
}

function describeUndo(rows: Restorable[]): string {
  const since = rows.find(row => row.id === EVERYTHING)?.since ?? null;
  if (since === null) return 'No write can be undone.';
  const shorter = rows
    .filter(row => row.id !== EVERYTHING)
    .map(row => (row.since === null ? `not on ${row.id}` : `on ${row.id} since ${formatTime(msOf(row.since))}`));
  return `${[`Writes since ${formatTime(msOf(since))} can be undone`, ...shorter].join('; ')}.`;
}

interface CoverageProps {
  vaults: Vault[];
  /** The start of the vaults' recovery window for all databases. */
  wholeMs: number | undefined;
  restorable: Restorable[];
}

export const Coverage = ({ vaults, wholeMs, restorable }: CoverageProps) => (
  <dl class="facts coverage">
    <dt>Backups cover</dt>
    <dd>
      {describeBackups(vaults, wholeMs)} <span class="muted">{describeAge(vaults)}</span>
    </dd>
    {restorable.length > 0 && (
      <>
        <dt>Undo</dt>
        <dd>{describeUndo(restorable)}</dd>
      </>
    )}
  </dl>
);
