// The run of each tab of Explore, and the earlier ones. They last until the page is reloaded or another user logs in.
import { effect, signal, untracked } from '@preact/signals';
import { user } from '../state/session';
import { FEED_CHARACTERS, type Request, Run, connection } from './run';
import { isSecret } from './storage';

const MAX_EARLIER = 20;
const PING_MS = 60_000;

export interface TabRuns {
  latest: Run;
  /** The last one with a result, which stays on the page until the latest has its own. */
  previous?: Run | undefined;
}

/** By tab ID. */
export const runs = signal(new Map<number, TabRuns>());
/** The runs with a result, newest first, except those that may contain a secret. */
export const earlier = signal<Run[]>([]);

/** Shows a run in a tab, or none. The one that it replaces is stopped, unless another tab shows it. */
export function showRun(tab: number, next: TabRuns | undefined): void {
  const replaced = runs.value.get(tab)?.latest,
    all = new Map(runs.value);
  if (next) all.set(tab, next);
  else all.delete(tab);
  runs.value = all;
  if (![...all.values()].some(({ latest }) => latest === replaced)) replaced?.stop();
}

function remember(run: Run): void {
  let characters = 0;
  const fits = (one: Run): boolean => (characters += Math.min(one.characters, FEED_CHARACTERS)) <= 2 * FEED_CHARACTERS;
  if (!isSecret(run.text)) earlier.value = [run, ...earlier.value].slice(0, MAX_EARLIER).filter(fits);
}

/** onDone: receives the text if it has run without an error. */
export function startRun(tab: number, request: Request, onDone: (text: string) => void): void {
  const run = new Run(request),
    before = runs.value.get(tab);
  if (!run.text.trim() && !request.selection) return;
  showRun(tab, { latest: run, previous: before?.latest.state.result ? before.latest : before?.previous });
  void run.start(
    () => remember(run),
    () => onDone(run.text.trim()),
  );
}

effect(() => {
  void user.value;
  return () =>
    untracked(() => {
      for (const tab of runs.value.keys()) showRun(tab, undefined);
      earlier.value = [];
    });
});

// A result may be saved long after its first rows were read. If its cursor is lost anyway, reading it says so.
setInterval(() => {
  if ([...runs.value.values()].some(({ latest }) => latest.state.result?.isOpen))
    connection.ping().catch(() => undefined);
}, PING_MS);
addEventListener('pagehide', () => connection.close().catch(() => undefined));
