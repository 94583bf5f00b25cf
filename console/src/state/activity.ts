// Write activity since the earliest restorable time, for the time bar and the Time page.
//
// Reading it starts a worker on the server. So it is read when the server has news (`server.pulse`), and otherwise
// only if the log has grown, at long intervals. Past days are read once.
import { computed, effect, signal } from '@preact/signals';
import { Cancelled, search } from '../components/log_search';
import type { ActivityReport } from '../reql/rows';
import { openBranch } from './branch';
import { type Loaded, watch } from './query';
import { type Pulse, readPulse, recoveryWindow } from './server';
import { session, isAdmin } from './session';
import { loadUndos } from './undos';

export interface Range {
  low: number;
  high: number;
}

/** A report, with the start and the length of its steps. */
interface Part {
  low: number;
  stepMs: number;
  report: ActivityReport;
}

export interface Activity extends Pick<ActivityReport, 'since' | 'large' | 'drops' | 'gaps'> {
  /** The steps in which rows were written or deleted. */
  bars: (Range & { rows: number })[];
}

export interface Span extends Range {
  activity: Activity | null;
}

const MINUTE = 60_000,
  DAY = 24 * 60 * MINUTE,
  YEAR = 366 * DAY,
  SHORT_SPAN = 15 * MINUTE,
  STEPS = 360;
const SETTLED_MS = 120 * MINUTE; // after the end of a day, the server no longer adds writes to its lines
const MAX_LOAD_SHARE = 0.005; // of the time, without news
const STORAGE_KEY = 'rewinddb.console.past_days';

/** The step that gives at most STEPS bars. Only short spans get steps below a minute. */
function stepOf(spanMs: number): number {
  const short = spanMs <= SHORT_SPAN ? [1000, 2000, 5000].find(step => step >= spanMs / STEPS) : undefined;
  return short ?? Math.max(1, Math.ceil(spanMs / STEPS / MINUTE)) * MINUTE;
}

async function readPart(low: number, high: number, stepMs: number, signal?: AbortSignal): Promise<Part> {
  const key = [new Date(low).toISOString(), new Date(high).toISOString(), stepMs / 1000];
  return { low, stepMs, report: await search<ActivityReport>('activity', key, signal) };
}

/** parts: the newest first. What lies before `low` has expired since they were read. */
function spanOf(low: number, high: number, parts: Part[]): Span {
  const isKept = ({ time }: { time: string }): boolean => Date.parse(time) >= low;
  const bars = parts.flatMap(({ low: first, stepMs, report: { written, deleted } }) =>
    written.map((rows, at) => ({
      low: first + at * stepMs,
      high: first + (at + 1) * stepMs,
      rows: rows + deleted[at]!,
    })),
  );
  const activity = {
    since: parts[0]!.report.since,
    large: parts.flatMap(part => part.report.large).filter(isKept),
    drops: parts.flatMap(part => part.report.drops).filter(isKept),
    gaps: parts.flatMap(part => part.report.gaps),
    bars: bars.filter(bar => bar.rows),
  };
  return { low, high, activity };
}

/** Writes and drops between two times. */
export const activityOf = async (low: number, high: number, signal: AbortSignal): Promise<Span> =>
  spanOf(low, high, [await readPart(low, high, stepOf(high - low), signal)]);

/** The days before `cut`, which are kept for the next page load too. */
async function pastDays(low: number, cut: number, stepMs: number): Promise<Part> {
  const stored = JSON.parse(sessionStorage.getItem(STORAGE_KEY) ?? 'null') as (Part & { cut: number }) | null;
  if (stored?.cut === cut && stored.low <= low) return stored;
  const part = await readPart(low, cut, stepMs);
  try {
    sessionStorage.setItem(STORAGE_KEY, JSON.stringify({ ...part, cut }));
  } catch {
    // The storage is full, and only saves time.
  }
  return part;
}

/** since: the start of the history, as far as it is known. */
async function readSpan(high: number, since: string | null): Promise<Span> {
  const low = since === null ? high - 60 * MINUTE : Math.min(Math.max(Date.parse(since), high - 10 * YEAR), high - 1);
  const cut = Math.floor((high - SETTLED_MS) / DAY) * DAY,
    stepMs = stepOf(high - low);
  const recent = await readPart(Math.max(low, cut), high, stepMs);
  // A vault that was just added may reach further back.
  if (recent.report.since !== null && Date.parse(recent.report.since) < Date.parse(since ?? '9999'))
    return readSpan(high, recent.report.since);
  const parts = low < cut ? [recent, await pastDays(low, cut, stepMs)] : [recent];
  return spanOf(Math.min(Math.max(low, Date.parse(recent.report.since ?? '1970')), high - 1), high, parts);
}

let last: { pulse: Pulse; span: Span; tookMs: number } | undefined;
let isAsked = false;

async function load(signal: AbortSignal): Promise<Span> {
  if (!isAsked && state.value.error && wasCancelled(state.value.error)) throw state.value.error;
  const pulse = await readPulse(signal),
    high = Date.parse(pulse.time) + 1,
    began = performance.now();
  if (last?.pulse.revision === pulse.revision) {
    if (last.pulse.log_index === pulse.log_index) return { ...last.span, high };
    if (!isAsked && last.tookMs > MAX_LOAD_SHARE * (high - last.span.high)) return last.span;
  }
  isAsked = false;
  await loadUndos();
  // Only a report has the start of the server's own history. One of the future reads the least log.
  const since = last
    ? last.span.activity!.since
    : (await readPart(high + YEAR, high + YEAR + MINUTE, MINUTE)).report.since;
  last = { pulse, span: await readSpan(high, since), tookMs: performance.now() - began };
  return last.span;
}

const wasCancelled = (error: Error): boolean => error instanceof Cancelled || error.cause instanceof Cancelled;

const NOT_LOADED = { value: undefined, error: undefined, isLoading: true };
const state = signal<Loaded<Span>>(NOT_LOADED);
let watched: ReturnType<typeof watch> | undefined;

/** Why the activity could not be loaded the last time. */
export const activityError = computed(() => state.value.error);
/** Whether the activity is being read because a page has asked for it. */
export const isActivityLoading = computed(() => state.value.isLoading);
/** The whole recovery window. `activity` is null until it has loaded. */
export const span = computed<Span | null>(() => {
  if (state.value.value) return state.value.value;
  return isAdmin.value && recoveryWindow.value
    ? { low: recoveryWindow.value.since, high: Date.now(), activity: null }
    : null;
});
export const hasHistory = computed(() => span.value !== null && span.value.activity?.since !== null);

/** Reads the activity if anything has been written. Pages that list it call this when they open. */
export function refreshActivity(): void {
  isAsked = true;
  watched?.reload();
}

const hasSession = computed(() => session.value !== null);
effect(() => {
  if (!hasSession.value || openBranch !== null) return undefined;
  if (!isAdmin.value) return sessionStorage.removeItem(STORAGE_KEY);
  const timer = setTimeout(() => (watched = watch(load, 60, next => (state.value = next)))); // outside this effect
  return () => {
    clearTimeout(timer);
    watched?.stop();
    [last, watched, state.value] = [undefined, undefined, NOT_LOADED];
  };
});
