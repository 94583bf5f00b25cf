// Write activity since the earliest restorable time, for the time bar and the Time page.
import { computed, effect, signal, untracked } from '@preact/signals';
import type { ActivityReport } from '../reql/rows';
import { system } from '../reql/terms';
import { openBranch } from './branch';
import { isAdmin, recoveryWindow } from './server';
import { fetchNow, session } from './session';
import { loadUndos } from './undos';

export interface Range {
  low: number;
  high: number;
}
export interface Span extends Range {
  stepMs: number;
  activity: ActivityReport | null;
}

const MINUTE = 60_000,
  SHORT_SPAN = 15 * MINUTE,
  STEPS = 360;
const RETRY_MS = 15_000;
const STORAGE_KEY = 'rewinddb.console.activity';
const YEAR = 366 * 24 * 60 * MINUTE;

/** The bucket size in seconds that gives at most STEPS buckets. Only short spans get buckets below a minute. */
function stepOf(spanMs: number): number {
  const minimum = spanMs / STEPS / 1000;
  const short = spanMs <= SHORT_SPAN ? [1, 2, 5].find(step => step >= minimum) : undefined;
  return short ?? Math.max(60, Math.ceil(minimum / 60) * 60);
}

/** Writes and drops between two times. */
export async function activityOf(low: number, high: number, signal?: AbortSignal): Promise<Span> {
  const stepS = stepOf(high - low);
  const key = [new Date(low).toISOString(), new Date(high).toISOString(), stepS];
  const activity = await fetchNow<ActivityReport>(system('activity').get(key), {}, signal);
  return { low, high, stepMs: stepS * 1000, activity };
}

const loaded = signal<Span | null>(null);
/** Why the activity could not be loaded the last time. */
export const activityError = signal<Error | undefined>(undefined);
/** The whole recovery window. `activity` is null until it has loaded. */
export const span = computed<Span | null>(() => {
  if (loaded.value || !isAdmin.value || !recoveryWindow.value) return loaded.value;
  return { low: recoveryWindow.value.since, high: Date.now(), stepMs: MINUTE, activity: null };
});
export const hasHistory = computed(
  () => span.value !== null && (loaded.value === null || loaded.value.activity?.since != null),
);

async function load(): Promise<void> {
  const high = Date.now();
  await loadUndos();
  // The server's own history may reach further back than the vaults, so only its report has the start.
  const low = loaded.value?.low ?? recoveryWindow.value?.since ?? high - 60 * MINUTE;
  let found = await activityOf(low, high);
  const since = found.activity?.since ? Math.max(Date.parse(found.activity.since), high - 10 * YEAR) : low;
  if (since !== low && since < high) found = await activityOf(since, high);
  loaded.value = found;
  try {
    sessionStorage.setItem(STORAGE_KEY, JSON.stringify(found));
  } catch {
    // The cache only speeds up the next page load.
  }
}

/** The activity that was cached before the page was reloaded. */
function loadStored(): Span | null {
  try {
    return JSON.parse(sessionStorage.getItem(STORAGE_KEY) ?? 'null') as Span | null;
  } catch {
    return null;
  }
}

let timer: ReturnType<typeof setTimeout> | undefined;

async function poll(): Promise<void> {
  clearTimeout(timer);
  if (document.hidden || !isAdmin.value || openBranch !== null) return;
  activityError.value = await load().then(
    () => undefined,
    (error: Error) => error,
  ); // the previous activity stays
  clearTimeout(timer);
  timer = setTimeout(
    poll,
    loaded.value?.activity?.is_complete === false ? 2000 : activityError.value ? RETRY_MS : MINUTE,
  );
}

const ARCHIVE_DELAY_MS = 2500; // the time after which a write has normally been archived

/** Reloads the activity, for example after a table was dropped or a vault was added. */
export function refreshActivity(): void {
  void poll();
  setTimeout(() => void poll(), ARCHIVE_DELAY_MS);
}

effect(() => {
  if (openBranch !== null) return;
  const isKnown = isAdmin.value;
  untracked(() => {
    // signals read here must not trigger this effect
    if (isKnown) loaded.value ??= loadStored();
    else if (session.value !== null) {
      loaded.value = null;
      sessionStorage.removeItem(STORAGE_KEY);
    }
    void poll();
  });
});
document.addEventListener('visibilitychange', () => void poll());
