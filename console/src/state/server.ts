// Server status that all pages share: issues, vaults and traffic. It is polled with one query while the page is
// visible.
import { computed, effect, signal, untracked } from '@preact/signals';
import { r, system } from '../reql/terms';
import { openBranch } from './branch';
import { fetchNow, isPermissionError, session } from './session';

export interface Issue {
  id: string;
  type: string;
  critical: boolean;
  description: string;
  info: Record<string, unknown>;
}
export interface Range {
  first_index: number;
  last_index: number;
  first_ms: number;
  last_ms: number;
}
export interface Image {
  image: string;
  log_index: number;
  time_ms: number;
  rows: number;
  bytes: number;
  stored_bytes: number;
  held: boolean;
  kind: 'full' | 'incremental';
  depends_on: string | null;
  damage: string | null;
  selection: string[];
  tables: { db: string; table: string; rows: number }[];
}
export interface Vault {
  id: string;
  name: string;
  url: string;
  state: string;
  error: string | null;
  gap: number | null;
  pause: boolean;
  shipped_index: number | null;
  required: boolean;
  retention: { window_days?: number } | null;
  missing: unknown;
  inventory: null | { images: Image[]; ranges: Range[]; stored_bytes: number; log: { bytes: number; slices: number } };
}
export interface Engine {
  queries_per_sec: number;
  read_docs_per_sec: number;
  written_docs_per_sec: number;
  client_connections: number;
}
export interface ServerStatus {
  issues: Issue[];
  vaults: Vault[];
  engine: Engine;
  drill: Task | null;
}
export interface Job {
  id: string;
  name: string;
  state: string;
  percent: number;
  error: string | null;
  requested: unknown;
  started: unknown;
  finished: unknown;
  seconds: number | null;
  rows: number;
  bytes: number;
  requested_by: string;
  log_index: number | null;
}
export interface Task extends Job {
  task: string;
  vaults: string[];
  result: Record<string, Record<string, unknown>> | null;
}

export const serverStatus = signal<ServerStatus | null>(null);

export const everyS = signal(8);
/** Whether this user may read the `rethinkdb` database; null until that is known. */
export const canReadSystem = signal<boolean | null>(null);
export const isAdmin = computed(() => session.value?.user === 'admin');
export const issues = computed(() => serverStatus.value?.issues ?? []);

const all = (name: string) => system(name).coerceTo('array');

async function load(): Promise<void> {
  const drills = system('backup_tasks').filter({ task: 'drill', state: 'successful' }).orderBy(r.desc('finished'));
  const term = r.expr({
    issues: all('current_issues'),
    vaults: all('vaults').without('options', 'environment'),
    engine: system('stats').get(['cluster'])('query_engine'),
    drill: drills.limit(1).coerceTo('array').nth(0).default(null),
  });
  try {
    const status = await fetchNow<ServerStatus>(term);
    canReadSystem.value = true;
    serverStatus.value = status;
  } catch (error) {
    if (isPermissionError(error)) canReadSystem.value = false;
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
  if (user) untracked(() => void poll());
});
effect(() => {
  if (everyS.value < 8) untracked(() => void poll());
});
document.addEventListener('visibilitychange', () => void poll());

/** The start of the recovery window and the smallest archive lag; null if no vault has a base backup. */
export const recoveryWindow = computed(() => {
  const vaults = (serverStatus.value?.vaults ?? []).filter(vault => vault.inventory?.ranges.length);
  if (!vaults.length) return null;
  const since = Math.min(...vaults.map(vault => vault.inventory!.ranges.at(-1)!.first_ms));
  const gaps = vaults.filter(vault => vault.state === 'ok').map(vault => vault.gap ?? Infinity);
  return { since, gap: Math.min(...gaps, Infinity) };
});

/** The latest log index that is known to be archived in a vault. */
export const shippedIndex = computed(() =>
  Math.max(0, ...(serverStatus.value?.vaults ?? []).map(vault => vault.shipped_index ?? 0)),
);
