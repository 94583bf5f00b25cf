// Runs the editor's queries and holds their results.
//
// Responses to a stopped or replaced query are ignored. After a failure, the previous result stays, marked as stale.
import { useRef, useState } from 'preact/hooks';
import { seconds } from '../format';
import { Connection } from '../reql/connection';
import { r } from '../reql/terms';
import { invalidate } from '../state/query';
import { trackError } from '../state/session';
import type { Editor } from './editor';
import { ifSlow } from './index_advice';
import { language, tableOf } from './language';
import { type Draft, isSecret } from './storage';
import type { Result } from './results';
import type { WritingRun } from './undo_offer';
import type { Question } from './writes';
import type { CountedWrite } from './script/confirmation';
import { Execution } from './script/execute';
import { SourceError } from './script/source';
import { isLiveQuery } from './script/trees';

const FIRST_ROWS = 200,
  FEED_ROWS = 100_000,
  FEED_CHARACTERS = 100_000_000,
  PAUSE_MS = 200,
  OUTPUT_CHARACTERS = 100_000,
  MAX_HISTORY = 20;
const connection = new Connection(); // separate, so that a long query does not delay other pages

/** A running query, with its start time and its position among the queries of the text. */
export interface Running {
  token: number;
  began: number;
  label: string;
}

/** A finished query with its first batch of rows. */
export interface HistoryEntry extends Draft {
  result: Result;
  from: [string, string] | undefined;
  ranAt: number;
}

type Runnable = Draft & { database: string };

export interface Runner {
  result: Result | undefined;
  /** The queries of this session, newest first, except those that may contain a secret. */
  earlier: HistoryEntry[];
  /** Shows the result of an earlier query again. */
  showAgain: (earlier: HistoryEntry) => void;
  /** The result belongs to an earlier query. */
  isStale: boolean;
  running: Running | undefined;
  /** A message that says when the last query was stopped. */
  stopped: string | undefined;
  error: Error | undefined;
  /** The end of what the script has printed with `console.log`. */
  output: string;
  /** The table that the result's documents come from, if they are whole documents. */
  from: [string, string] | undefined;
  /** What the user has to confirm before the script continues. */
  question: Question | undefined;
  /** The latest run, if it has ended and may have written rows. */
  written: WritingRun | undefined;
  isBusy: boolean;
  isPaused: boolean;
  /** Runs the selected text or, if nothing is selected, all of it. */
  run: (editor: Editor, draft: Runnable, isProfiled: boolean) => Promise<void>;
  stop: () => void;
  more: () => void;
  /** Reads and returns the complete result. onProgress: receives the number of rows so far. */
  all: (onProgress: (rows: number) => void) => Promise<unknown[]>;
  pause: (isPaused: boolean) => void;
  fail: (error: Error) => void;
}

const stopQuery = (token: number): void => {
  connection.stop(token).catch(() => undefined);
};

const printed = (value: unknown): string =>
  typeof value === 'object' && !(value instanceof Error)
    ? JSON.stringify(value)
    : typeof value === 'function'
      ? '(a query or a function)'
      : String(value);

/** Applies a batch of a live query's changes. States, which have no value, change nothing. */
function latestOf(changes: unknown[]): Partial<Result> {
  const last = (changes as { new_val?: unknown }[]).findLast(change => 'new_val' in change);
  return last ? { rows: [last.new_val], isValue: true } : {};
}

/** onDone: receives each query that succeeds. */
export function useRunner(onDone: (draft: Draft) => void): Runner {
  const [result, setResult] = useState<Result>();
  const [error, setError] = useState<Error>();
  const [from, setFrom] = useState<[string, string]>();
  const [earlier, setEarlier] = useState<HistoryEntry[]>([]);
  const [question, setQuestion] = useState<Question>();
  const [written, setWritten] = useState<WritingRun>();
  const [output, setOutput] = useState('');
  const [isBusy, setBusy] = useState(false);
  const [running, setRunning] = useState<Running>();
  const [stopped, setStopped] = useState<string>();
  const [isStale, setStale] = useState(false);
  const [isPaused, setPaused] = useState(false);
  const now = useRef({
    generation: 0,
    script: new AbortController(),
    token: 0,
    isPaused: false,
    rows: [] as unknown[],
    failure: undefined as Error | undefined, // of reading further rows
    reading: undefined as Promise<void> | undefined,
    running: undefined as Running | undefined,
  }).current;
  const close = (): void =>
    setResult(old => old && { ...old, isOpen: false, isTruncated: old.isTruncated || (old.isOpen && !old.isFeed) });
  const updateRunning = (next: Running | undefined): void => {
    now.running = next;
    setRunning(next);
  };

  const pause = (requested: boolean): void => {
    now.isPaused = requested;
    setPaused(requested);
  };

  const stop = (): void => {
    now.generation += 1;
    now.script.abort();
    if (now.token) stopQuery(now.token);
    now.token = 0;
    now.reading = undefined;
    if (now.running) {
      const { token, began, label } = now.running;
      stopQuery(token);
      const passed = seconds((performance.now() - began) / 1000);
      setStopped(`Stopped after ${passed}${label && `, in ${label}`}, before it returned a result.`);
    }
    updateRunning(undefined);
    setBusy(false);
    close();
  };

  /** Reads a changefeed until it ends. */
  const readFeed = async (generation: number, token: number): Promise<void> => {
    let characters = 0;
    while (now.generation === generation) {
      const response = await connection.next(token);
      if (now.generation !== generation) return;
      const incoming = [...response.items].reverse();
      const isFull = (characters += JSON.stringify(incoming).length) > FEED_CHARACTERS;
      setResult(
        old =>
          old && {
            ...old,
            total: old.total + incoming.length,
            rows:
              incoming.length && !old.isLive
                ? [...incoming, ...old.rows].slice(0, isFull ? old.rows.length || 1 : FEED_ROWS)
                : old.rows,
            isOpen: response.isPartial,
            ...(old.isLive && latestOf(response.items)),
          },
      );
      if (!response.isPartial) return;
      while (now.isPaused && now.generation === generation) await new Promise(done => setTimeout(done, PAUSE_MS));
    }
  };

  const run = async (editor: Editor, draft: Runnable, isProfiled: boolean): Promise<void> => {
    const { database, isAtomic, at } = draft;
    const selection = editor.selection(),
      offset = selection?.from ?? 0,
      text = draft.text.slice(offset, selection?.to);
    if (!text.trim() && !selection) return;
    stop();
    const generation = now.generation;
    setBusy(true);
    setStale(true);
    setStopped(undefined);
    setError(undefined);
    pause(false);
    editor.mark([]);
    setOutput('');
    setWritten(undefined);
    const began = performance.now(),
      beganMs = Date.now();
    const db = r.db(database).raw;
    let lines = '';
    const script = (now.script = new AbortController());
    const confirm = (writes: CountedWrite[]): Promise<boolean> =>
      new Promise<boolean>(answer => {
        if (script.signal.aborted) return answer(false);
        script.signal.addEventListener('abort', () => answer(false));
        updateRunning(undefined);
        setQuestion({ writes, answer });
      }).finally(() => setQuestion(undefined));
    const execution = new Execution({
      connection,
      database,
      confirm,
      options: {
        db,
        max_batch_rows: FIRST_ROWS,
        first_batch_scaledown_factor: 1,
        ...(at !== null && { at }),
        ...(isAtomic && { atomic: true }),
        ...(isProfiled && { profile: true }),
      },
      signal: script.signal,
      onRequest: (token, label) => updateRunning({ token, began, label }),
      log: (...values) => setOutput((lines = `${lines}${values.map(printed).join(' ')}\n`.slice(-OUTPUT_CHARACTERS))),
    });
    const showLast = (): void => {
      if (now.generation !== generation || !execution.last) return;
      const { raw, response, tookMs } = execution.last;
      now.token = response.isPartial ? response.token : 0;
      now.rows = response.items;
      now.failure = undefined;
      updateRunning(undefined);
      setStale(false);
      const source = tableOf(raw, database);
      const found = {
        rows: response.isFeed ? response.items.toReversed() : response.items, // the newest change first
        isValue: response.isValue,
        isFeed: response.isFeed,
        isOpen: response.isPartial,
        isTruncated: false,
        at,
        tookMs,
        profile: isProfiled ? response.profile : undefined, // otherwise it has only the total time
        slowQuery: ifSlow(raw, db, response.profile),
        total: response.items.length,
        isLive: isLiveQuery(raw),
        ...(isLiveQuery(raw) && { rows: [], ...latestOf(response.items) }),
      };
      setFrom(source);
      setResult(found);
      if (!isSecret(text))
        setEarlier(old =>
          [{ ...draft, text: text.trim(), result: found, from: source, ranAt: Date.now() }, ...old].slice(
            0,
            MAX_HISTORY,
          ),
        );
    };
    const offerUndo = (): void => {
      const { rows, uncounted, drops } = execution.written;
      if (execution.hasWritten) invalidate();
      if (now.script === script && (rows || uncounted || drops))
        setWritten({ ...execution.written, beganMs, endedMs: Date.now() });
    };
    try {
      await execution
        .run(text, (await language()).r)
        .finally(offerUndo)
        .finally(showLast); // a failed write has a result too
      if (now.generation !== generation) return;
      if (!execution.last && !lines) {
        if (!now.running)
          throw new Error(
            `Nothing was run: the script reached no query in ${selection ? 'the selection' : 'this text'}.`,
          );
        setStopped('The script has ended without a result.');
      }
      onDone({ ...draft, text: text.trim() });
      if (execution.last?.response.isFeed) await readFeed(generation, execution.last.response.token);
    } catch (failure) {
      if (now.generation !== generation) return;
      setError(trackError(failure));
      close();
      if (failure instanceof SourceError && editor.text() === draft.text)
        editor.mark([{ from: offset + failure.from, to: offset + failure.to, message: failure.message }]);
    } finally {
      if (now.generation === generation) {
        updateRunning(undefined);
        setBusy(false);
      }
    }
  };

  const showAgain = ({ result: found, from: source }: HistoryEntry): void => {
    stop();
    now.rows = found.rows;
    setWritten(undefined);
    setOutput('');
    setStale(false);
    setStopped(undefined);
    setError(undefined);
    setFrom(source);
    setResult({ ...found, isOpen: false, isTruncated: found.isTruncated || (found.isOpen && !found.isFeed) });
  };

  /** Shows the rows that have been read so far. */
  const show = (): void => setResult(old => old && { ...old, rows: now.rows, isOpen: now.token !== 0 });

  const read = async (isEnough: () => boolean, onProgress: (rows: number) => void): Promise<void> => {
    const { generation } = now,
      rows = [...now.rows];
    try {
      while (now.token && !isEnough()) {
        const response = await connection.next(now.token);
        if (now.generation !== generation) return;
        for (const item of response.items) rows.push(item);
        if (!response.isPartial) now.token = 0;
        onProgress(rows.length);
      }
    } catch (failure) {
      if (now.generation !== generation) return;
      now.token = 0;
      setError((now.failure = trackError(failure)));
      setResult(old => old && { ...old, isTruncated: true });
    }
    now.rows = rows;
    now.reading = undefined;
    show();
  };

  const more = (): void => {
    if (!now.token || now.reading) return;
    let batches = 0;
    now.reading = read(
      () => batches > 0,
      () => (batches += 1),
    );
  };

  const all = async (onProgress: (rows: number) => void): Promise<unknown[]> => {
    const { generation } = now;
    await now.reading;
    if (now.generation === generation && now.token) await (now.reading = read(() => false, onProgress));
    if (now.generation !== generation) throw new Error('The query was stopped before all of its rows were read.');
    if (now.failure) throw new Error(`The query failed before all of its rows were read: ${now.failure.message}`);
    return now.rows;
  };
  return {
    result,
    earlier,
    showAgain,
    isStale,
    running,
    stopped,
    error,
    output,
    from,
    question,
    written,
    isBusy,
    isPaused,
    run,
    stop,
    more,
    all,
    pause,
    fail: setError,
  };
}
