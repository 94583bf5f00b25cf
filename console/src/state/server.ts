// Server status that all pages share: issues, vaults and traffic. It is polled with one query while the page is
// visible.
import { batch, computed, effect, signal, untracked } from '@preact/signals';
import type { ClusterEngine, DrillReport, IssueRow, TaskJob, VaultDocument, VaultStatus } from '../reql/rows';
import { r, system } from '../reql/terms';
import { openBranch } from './branch';
import { fetchNow, isFenced, isLeaderless, isPermissionError, session } from './session';

export type Vault = Pick<
  VaultDocument,
  'id' | 'name' | 'url' | 'pause' | 'retention' | 'key_file' | 'passphrase_file' | 'options_file'
> &
  VaultStatus;
/** The recovery window of `everything`, or of a table whose window is shorter. */
export interface Restorable {
  id: string;
  since: unknown;
}
export interface ServerStatus {
  /** Only admin may read it. */
  restorable: Restorable[];
  vaults: Vault[];
  engine: ClusterEngine;
  drill: TaskJob | null;
}

/** The result of a drill in each of its vaults. */
export const reportsOf = (drill: TaskJob | null): Partial<DrillReport>[] => Object.values(drill?.result ?? {});

export const serverStatus = signal<ServerStatus | null>(null);
/** Why the last poll failed. `serverStatus` is then out of date. */
export const statusError = signal<Error | undefined>(undefined);

export const everyS = signal(8);
/** Whether this user may read the `rethinkdb` database; null until that is known. */
export const canReadSystem = signal<boolean | null>(null);
export const isAdmin = computed(() => session.value?.user === 'admin');
export const issues = signal<IssueRow[]>([]);

const all = (name: string) => system(name).coerceTo('array');

async function load(): Promise<void> {
  const drills = system('backup_tasks').filter({ task: 'drill', state: 'successful' }).orderBy(r.desc('finished'));
  const term = r.expr({
    issues: all('current_issues'),
    vaults: all('vaults').without('options', 'environment'),
    restorable: isAdmin.value ? all('restorable') : [],
    engine: system('stats').get(['cluster'])('query_engine'),
    drill: drills.limit(1).coerceTo('array').nth(0).default(null),
  });
  try {
    const { issues: found, ...status } = await fetchNow<ServerStatus & { issues: IssueRow[] }>(term);
    batch(() => {
      canReadSystem.value = true;
      serverStatus.value = status;
      statusError.value = undefined;
      issues.value = found;
    });
  } catch (error) {
    if (isPermissionError(error)) {
      canReadSystem.value = false;
      return;
    }
    statusError.value = error as Error;
    // Every member lists the issues, even without a leader. If that fails too, the last ones stay next to the error.
    issues.value = await fetchNow<IssueRow[]>(all('current_issues')).catch(() => issues.value);
  }
}

let timer: ReturnType<typeof setTimeout> | undefined;
let generation = 0;

async function poll(): Promise<void> {
  clearTimeout(timer);
  const mine = (generation += 1);
  if (document.hidden || !session.value?.user || openBranch !== null) return;
  await load();
  if (mine === generation) timer = setTimeout(poll, (canReadSystem.value === false ? 60 : everyS.value) * 1000);
}

/** Polls immediately, for use after a change. */
export const refresh = (): void => {
  void poll();
};

effect(() => {
  const user = session.value?.user;
  canReadSystem.value = null;
  serverStatus.value = null;
  statusError.value = undefined;
  issues.value = [];
  if (user) untracked(() => void poll());
});
effect(() => {
  if (everyS.value < 8) untracked(() => void poll());
});
effect(() => {
  isLeaderless.value = issues.value.some(issue => issue.type === 'cluster_unavailable');
});
document.addEventListener('visibilitychange', () => void poll());

/** Whether the server cannot use a vault's location, so that its inventory is unknown or out of date. */
export const isUnavailable = ({ state }: Vault): boolean => state === 'unavailable' || state === 'refused';

/** The start of the vaults' recovery window, and the vaults that continue it; null if none has a base backup. */
export const recoveryWindow = computed(() => {
  const vaults = (serverStatus.value?.vaults ?? []).filter(
    vault => !isUnavailable(vault) && vault.inventory?.ranges.length,
  );
  if (!vaults.length) return null;
  const since = Math.min(...vaults.map(vault => vault.inventory!.ranges.at(-1)!.first_ms));
  return { since, archiving: vaults.filter(vault => vault.state === 'ok' && vault.gap !== null) };
});

/** The latest log index that is known to be archived in a vault. */
export const shippedIndex = computed(() =>
  Math.max(0, ...(serverStatus.value?.vaults ?? []).map(vault => vault.shipped_index ?? 0)),
);

/** Whether the cluster was demoted or replaced. */
export const isNotCurrent = computed(() => issues.value.some(issue => issue.type === 'cluster_not_current'));
effect(() => {
  isFenced.value = isNotCurrent.value;
});
export const NOT_CURRENT = 'This cluster is not current, and is read-only';
