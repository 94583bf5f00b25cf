// Server status that all pages share: issues, vaults, members and traffic.
//
// While the page is visible, the server is asked every few seconds whether it has news: a large write, a drop or a
// finished job. That costs almost nothing, and makes the whole page load its data again.
import { computed, effect, signal, untracked } from '@preact/signals';
import type { ActivityRevision, ClusterEngine, IssueRow, MemberRow, VaultDocument, VaultStatus } from '../reql/rows';
import { r, system } from '../reql/terms';
import { openBranch } from './branch';
import { type Loaded, invalidate, watch } from './query';
import { page } from './route';
import { fetchNow, isAdmin, isFenced, isLeaderless, user } from './session';
import { STATUS_TABLES, mayReadSystem } from './permissions';

const PULSE_S = 3,
  STATUS_S = 9;

export type Vault = Pick<
  VaultDocument,
  'id' | 'name' | 'url' | 'pause' | 'missing' | 'retention' | 'key_file' | 'passphrase_file' | 'options_file'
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
}

const NOT_LOADED = { value: undefined, error: undefined, isLoading: true };
const state = signal<Loaded<ServerStatus>>(NOT_LOADED);
export const serverStatus = computed(() => state.value.value ?? null);
/** Why the last poll failed. `serverStatus` is then out of date. */
export const statusError = computed(() => state.value.error);
export const mayReadStatus = computed(() => mayReadSystem(...STATUS_TABLES));
export const issues = signal<IssueRow[]>([]);
/** A server that is down has an issue for each table. */
export const issueCount = computed(
  () => new Set(issues.value.map(one => (one.type === 'table_availability' ? one.type : one.id))).size,
);

const all = (name: string) => system(name).coerceTo('array');

async function loadStatus(signal: AbortSignal): Promise<ServerStatus> {
  const term = r.expr({
    issues: all('current_issues'),
    vaults: all('vaults').without('options', 'environment'),
    restorable: isAdmin.value ? all('restorable') : [],
    engine: system('stats').get(['cluster'])('query_engine'),
  });
  try {
    const { issues: found, ...status } = await fetchNow<ServerStatus & { issues: IssueRow[] }>(term, {}, signal);
    issues.value = found;
    return status;
  } catch (error) {
    // Every member lists the issues, even without a leader. If that fails too, the last ones stay next to the error.
    issues.value = await fetchNow<IssueRow[]>(all('current_issues'), {}, signal).catch(() => issues.value);
    throw error;
  }
}

/** Only admin may read them. Without a leader, they are this server's own view. */
export const loadMembers = (signal: AbortSignal): Promise<MemberRow[]> =>
  fetchNow(all('members').orderBy('id'), {}, signal);

export type Pulse = ActivityRevision;
let revision: string | undefined;

export async function readPulse(signal?: AbortSignal): Promise<Pulse> {
  const pulse = await fetchNow<Pulse>(system('activity').get('revision'), {}, signal);
  const isNews = revision !== undefined && revision !== pulse.revision;
  revision = pulse.revision;
  if (isNews) invalidate();
  return pulse;
}

const statusS = computed(() => (page.value === 'overview' ? PULSE_S : STATUS_S));

effect(() => {
  void [user.value, mayReadStatus.value];
  state.value = NOT_LOADED;
  issues.value = [];
});
effect(() => {
  if (!user.value || !mayReadStatus.value || openBranch !== null) return undefined;
  const everyS = statusS.value;
  return untracked(() => watch(loadStatus, everyS, next => next.isLoading || (state.value = next))).stop;
});
effect(() => {
  // A failure of the pulse is not shown, because the status fails with it.
  if (isAdmin.value && openBranch === null) return untracked(() => watch(readPulse, PULSE_S, () => undefined)).stop;
  return undefined;
});
effect(() => {
  isLeaderless.value = issues.value.some(issue => issue.type === 'cluster_unavailable');
  isFenced.value = issues.value.some(issue => issue.type === 'cluster_not_current');
});

/** Whether the server cannot use a vault's location, so that its inventory is unknown or out of date. */
export const isUnavailable = ({ state }: Vault): boolean => state === 'unavailable' || state === 'refused';

/** The start of a vault's recovery window. While the vault lags, as when it is paused, a new base backup is a range of
 *  its own. That does not shorten the window, because the log between them is still going to be archived. */
export function earliestMs(vault: Vault): number | undefined {
  const ranges = isUnavailable(vault) ? [] : (vault.inventory?.ranges ?? []);
  const reached = ranges.findLast(range => range.first_index <= (vault.shipped_index ?? -1) && !vault.missing);
  return (reached ?? ranges.at(-1))?.first_ms;
}

/** The start of the vaults' recovery window, and the vaults that continue it; null if none has a base backup. */
export const recoveryWindow = computed(() => {
  const vaults = (serverStatus.value?.vaults ?? []).filter(vault => earliestMs(vault) !== undefined);
  if (!vaults.length) return null;
  const since = Math.min(...vaults.map(vault => earliestMs(vault)!));
  return { since, archiving: vaults.filter(vault => vault.state === 'ok' && vault.gap !== null) };
});

/** The latest log index that is known to be archived in a vault. */
export const shippedIndex = computed(() =>
  Math.max(0, ...(serverStatus.value?.vaults ?? []).map(vault => vault.shipped_index ?? 0)),
);

export const NOT_CURRENT = 'This cluster is not current, and is read-only';
