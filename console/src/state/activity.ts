// Write activity since the earliest restorable time, for the time bar and the Time page.
import { computed, effect, signal, untracked } from '@preact/signals';
import { Cancelled, search } from '../components/log_search';
import type { ActivityReport, LargeWriteRow } from '../reql/rows';
import { openBranch } from './branch';
import { isAdmin, recoveryWindow } from './server';
import { session } from './session';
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
const OVERLAP_MS = 10 * MINUTE; // is counted again, for the writes that were still running
/** The runs per day from which a query counts as routine. */
export const ROUTINE_TIMES = 3;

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
  const activity = await search<ActivityReport>('activity', key, signal);
  return { low, high, stepMs: stepS * 1000, activity };
}

/** Keeps the largest query and the largest loop of each shape and day, in the server's order. */
function mergeLarge(writes: LargeWriteRow[]): LargeWriteRow[] {
  const size = (one: LargeWriteRow): number => one.changed + one.deleted;
  const tier = (one: LargeWriteRow): number => (one.queries <= 1 ? 0 : one.times < ROUTINE_TIMES ? 1 : 2);
  const largest = new Map<string, LargeWriteRow>();
  for (const write of writes) {
    const key = JSON.stringify([write.time.slice(0, 10), write.user, write.text, write.queries > 1]);
    const other = largest.get(key) ?? write;
    largest.set(key, { ...(size(write) > size(other) ? write : other), times: Math.max(write.times, other.times) });
  }
  return [...largest.values()].sort((a, b) => tier(a) - tier(b) || size(b) - size(a));
}

/** Extends a span to `high`, for which the server reads only the newest log. Null if all has to be loaded again. */
async function extend({ low, high: end, stepMs, activity: old }: Span, high: number): Promise<Span | null> {
  const kept = Math.floor((end - OVERLAP_MS - low) / stepMs);
  if (!old?.since || kept <= 0 || high <= end || stepMs < MINUTE || high - low > 4 * STEPS * stepMs) return null;
  // The first step of a report also counts the start of its first minute, so it is requested but not used.
  const from = low + (kept - 1) * stepMs;
  const key = [new Date(from).toISOString(), new Date(high).toISOString(), stepMs / 1000, { whole_days: false }];
  const tail = await search<ActivityReport>('activity', key).catch((error: Error) => {
    if (error.message.includes('is read with get')) return null; // a leader of 0.7, which has its own cache
    throw error;
  });
  if (!tail?.since || tail.since < old.since || tail.log_index < old.log_index) return null;
  const since = Date.parse(tail.since);
  const expired = Math.max(Math.ceil((since - low) / stepMs), 0);
  const isKept = (time: string): boolean => Date.parse(time) >= since && Date.parse(time) < from;
  const join = (name: 'written' | 'deleted') => [...old[name].slice(0, kept), ...tail[name].slice(1)].slice(expired);
  const activity = {
    ...tail,
    written: join('written'),
    deleted: join('deleted'),
    drops: [...old.drops.filter(drop => isKept(drop.time)), ...tail.drops],
    gaps: [...old.gaps.filter(([, until]) => isKept(until)), ...tail.gaps],
    large: mergeLarge([...old.large.filter(write => Date.parse(write.time) >= since), ...tail.large]),
  };
  return { low: low + expired * stepMs, high, stepMs, activity };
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

async function loadAll(high: number): Promise<Span> {
  // The server's own history may reach further back than the vaults, so only its report has the start.
  // One of the future reads the least log.
  const { activity } = await activityOf(high + YEAR, high + YEAR + MINUTE);
  const since = activity?.since ? Math.max(Date.parse(activity.since), high - 10 * YEAR) : high;
  return activityOf(since < high ? since : high - 60 * MINUTE, high);
}

async function load(): Promise<void> {
  const high = Date.now();
  await loadUndos();
  const found = (loaded.value && (await extend(loaded.value, high))) ?? (await loadAll(high));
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
let isLoading = false,
  isOutdated = false; // another poll was due meanwhile

async function poll(): Promise<void> {
  clearTimeout(timer);
  if (document.hidden || !isAdmin.value || openBranch !== null) return;
  if (activityError.value instanceof Cancelled) return;
  isOutdated = isLoading;
  if (isLoading) return;
  isLoading = true;
  activityError.value = await load().then(
    () => undefined,
    (error: Error) => error,
  ); // the previous activity stays
  isLoading = false;
  if (isOutdated) return poll();
  timer = setTimeout(poll, activityError.value ? RETRY_MS : MINUTE);
}

const ARCHIVE_DELAY_MS = 2500; // the time after which a write has normally been archived

/** Reloads the activity, for example after a table was dropped or a vault was added. */
export function refreshActivity(): void {
  activityError.value = undefined;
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
