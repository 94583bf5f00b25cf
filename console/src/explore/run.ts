// Runs the editor's queries and holds their results.
//
// Responses to a stopped or replaced query are ignored. After a failure, the previous result stays, marked as stale.
import { useRef, useState } from 'preact/hooks';
import { seconds } from '../format';
import { Connection, QueryError } from '../reql/connection';
import { type Raw, r } from '../reql/terms';
import { viewedTime } from '../state/route';
import { viewOptions, trackError } from '../state/session';
import type { Editor } from './editor';
import { type ParsedText, interpret } from './interpret';
import { ifSlow } from './index_advice';
import { language, tableOf } from './language';
import { isSecret } from './storage';
import type { Result } from './results';
import { SourceError } from './source';

const FIRST_ROWS = 200,
  FEED_ROWS = 1000,
  PAUSE_MS = 200,
  MAX_HISTORY = 20;
const connection = new Connection(); // separate, so that a long query does not delay other pages

/** A running query, with its start time and its position among the queries of the text. */
export interface Running {
  token: number;
  began: number;
  position: number;
  of: number;
}

/** A finished query with its first batch of rows. */
export interface HistoryEntry {
  text: string;
  result: Result;
  from: [string, string] | undefined;
  ranAt: number;
}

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
  /** The table that the result's documents come from, if they are whole documents. */
  from: [string, string] | undefined;
  isBusy: boolean;
  isPaused: boolean;
  run: (editor: Editor, database: string, runOptions: Record<string, Raw>) => Promise<void>;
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

/** onDone: receives the text of each query that succeeds. */
export function useRunner(onDone: (text: string) => void): Runner {
  const [result, setResult] = useState<Result>();
  const [error, setError] = useState<Error>();
  const [from, setFrom] = useState<[string, string]>();
  const [earlier, setEarlier] = useState<HistoryEntry[]>([]);
  const [isBusy, setBusy] = useState(false);
  const [running, setRunning] = useState<Running>();
  const [stopped, setStopped] = useState<string>();
  const [isStale, setStale] = useState(false);
  const [isPaused, setPaused] = useState(false);
  const now = useRef({
    generation: 0,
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
    if (now.token) stopQuery(now.token);
    now.token = 0;
    now.reading = undefined;
    if (now.running) {
      const { token, began, position, of } = now.running;
      stopQuery(token);
      const passed = seconds((performance.now() - began) / 1000);
      setStopped(
        `Stopped after ${passed}${of > 1 ? `, in query ${position + 1} of ${of}` : ''}, before it returned a result.`,
      );
    }
    updateRunning(undefined);
    setBusy(false);
    close();
  };

  /** Reads a changefeed until it ends. */
  const readFeed = async (generation: number, token: number): Promise<void> => {
    while (now.generation === generation) {
      const response = await connection.next(token);
      if (now.generation !== generation) return;
      const incoming = [...response.items].reverse();
      setResult(
        old =>
          old && {
            ...old,
            total: old.total + incoming.length,
            rows: incoming.length ? [...incoming, ...old.rows].slice(0, FEED_ROWS) : old.rows,
            isOpen: response.isPartial,
          },
      );
      if (!response.isPartial) return;
      while (now.isPaused && now.generation === generation) await new Promise(done => setTimeout(done, PAUSE_MS));
    }
  };

  const run = async (editor: Editor, database: string, runOptions: Record<string, Raw>): Promise<void> => {
    const text = editor.text();
    if (!text.trim()) return;
    stop();
    const generation = now.generation;
    setBusy(true);
    setStale(true);
    setStopped(undefined);
    setError(undefined);
    pause(false);
    editor.mark([]);
    let parsed: ParsedText | undefined,
      position = 0;
    try {
      parsed = interpret(text, (await language()).r);
      if (!parsed.queries.length) throw new Error('There is no query in this text.');
      const options = {
        db: r.db(database).raw,
        max_batch_rows: FIRST_ROWS,
        first_batch_scaledown_factor: 1,
        ...viewOptions(),
        ...runOptions,
      };
      for (const [number, { term }] of parsed.queries.entries()) {
        position = number;
        const began = performance.now();
        const of = parsed.queries.length;
        const response = await connection.start(term, options, undefined, token =>
          updateRunning({ token, began, position: number, of }),
        );
        const isLast = number === parsed.queries.length - 1;
        if (response.isPartial && (now.generation !== generation || !isLast)) stopQuery(response.token);
        if (now.generation !== generation) return;
        if (!isLast) continue;
        now.token = response.isPartial ? response.token : 0;
        now.rows = response.items;
        now.failure = undefined;
        updateRunning(undefined);
        setStale(false);
        const source = tableOf(term.raw, database);
        const found = {
          rows: response.items,
          isValue: response.isValue,
          isFeed: response.isFeed,
          isOpen: response.isPartial,
          isTruncated: false,
          at: viewedTime.value,
          tookMs: performance.now() - began,
          profile: runOptions.profile ? response.profile : undefined, // otherwise it has only the total time
          slowQuery: ifSlow(term.raw, options.db, response.profile),
          total: response.items.length,
        };
        setFrom(source);
        setResult(found);
        if (!isSecret(text))
          setEarlier(old =>
            [{ text: text.trim(), result: found, from: source, ranAt: Date.now() }, ...old].slice(0, MAX_HISTORY),
          );
        onDone(text.trim());
        if (response.isFeed) await readFeed(generation, response.token);
      }
    } catch (failure) {
      if (now.generation !== generation) return;
      const problem = trackError(failure);
      const isOneOfMany = parsed !== undefined && parsed.queries.length > 1;
      setError(
        isOneOfMany ? new Error(`Query ${position + 1} of ${parsed!.queries.length}: ${problem.message}`) : problem,
      );
      close();
      if (failure instanceof SourceError) editor.mark([failure]);
      else if (failure instanceof QueryError && parsed) {
        const found = parsed.locate(parsed.queries[position]!.term.raw, failure.path);
        if (found) editor.mark([{ from: found[0], to: found[1], message: failure.message }]);
      }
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
    from,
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
