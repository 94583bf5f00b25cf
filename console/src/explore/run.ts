// One run of the editor's text, with its result. It goes on whether or not a page shows it.
import { signal } from '@preact/signals';
import { seconds } from '../format';
import { Connection } from '../reql/connection';
import { r } from '../reql/terms';
import { invalidate, pause } from '../state/query';
import { trackError } from '../state/session';
import { ifSlow } from './index_advice';
import { language, tableOf } from './language';
import type { Draft } from './storage';
import type { Result } from './results';
import type { WritingRun } from './undo_offer';
import type { Question } from './writes';
import type { CountedWrite } from './script/confirmation';
import { Execution } from './script/execute';
import { isLiveQuery } from './script/trees';

export const FEED_CHARACTERS = 100_000_000;
const FIRST_ROWS = 200,
  FEED_ROWS = 100_000,
  PAUSE_MS = 200,
  OUTPUT_CHARACTERS = 100_000;

/** Separate, so that the cursors of Explore do not count against those of other pages. */
export const connection = new Connection(true);

/** A running query, with its start time and its position among the queries of the text. */
export interface Running {
  token: number;
  began: number;
  label: string;
}

export interface Request extends Draft {
  database: string;
  /** The part of the text to run, if not all of it. */
  selection: { from: number; to: number } | undefined;
  isProfiled: boolean;
}

interface State {
  result?: Result | undefined;
  /** The table that the result's documents come from, if they are whole documents. */
  from?: [string, string] | undefined;
  running?: Running | undefined;
  /** A message that says when it was stopped. */
  stopped?: string;
  error?: Error;
  /** The end of what the script has printed with `console.log`. */
  output: string;
  /** What the user has to confirm before the script continues. */
  question?: Question | undefined;
  /** Set once it has ended, if it may have written rows. */
  written?: WritingRun;
  isBusy: boolean;
  isPaused: boolean;
}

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

export class Run {
  readonly beganMs = Date.now();
  readonly text: string;
  /** The size of a changefeed's changes. */
  characters = 0;
  readonly #state = signal<State>({ output: '', isBusy: true, isPaused: false });
  readonly #control = new AbortController();
  /** Of the result's stream, while that is open. */
  #token = 0;
  #reading: Promise<void> | undefined;
  #readFailure: Error | undefined;

  constructor(readonly request: Request) {
    this.text = request.text.slice(request.selection?.from, request.selection?.to);
  }

  get state(): State {
    return this.#state.value;
  }

  get #isStopped(): boolean {
    return this.#control.signal.aborted;
  }

  /** onResult: is called when it has a result. onDone: is called if the text has run without an error. */
  async start(onResult: () => void, onDone: () => void): Promise<void> {
    const execution = this.#execution();
    try {
      try {
        await execution.run(this.text, (await language()).r);
      } finally {
        this.#noteWrites(execution);
        if (this.#showLast(execution)) onResult(); // a failed write has a result too
      }
      if (this.#isStopped) return;
      if (!execution.last && !this.state.output) {
        if (!this.state.running)
          throw new Error(
            `Nothing was run: the script reached no query in ${this.request.selection ? 'the selection' : 'this text'}.`,
          );
        this.#set({ stopped: 'The script has ended without a result.' });
      }
      onDone();
      if (execution.last?.response.isFeed) await this.#readFeed();
    } catch (failure) {
      if (!this.#isStopped) this.#fail(failure);
    } finally {
      this.#set({ running: undefined, isBusy: false });
    }
  }

  readonly stop = (): void => {
    const { running } = this.state;
    this.#control.abort();
    if (running) {
      connection.stop(running.token);
      const passed = seconds((performance.now() - running.began) / 1000);
      this.#set({
        stopped: `Stopped after ${passed}${running.label && `, in ${running.label}`}, before it returned a result.`,
      });
    }
    this.#set({ running: undefined, isBusy: false });
    this.#close();
  };

  readonly togglePause = (): void => this.#set({ isPaused: !this.state.isPaused });

  /** Reads the next batch. */
  readonly more = (): void => {
    if (this.#token) this.#reading ??= this.#read(1);
  };

  /** Reads and returns the complete result. onProgress: receives the number of rows so far. */
  readonly all = async (onProgress: (rows: number) => void): Promise<unknown[]> => {
    await this.#reading;
    if (this.#token) await (this.#reading = this.#read(Infinity, onProgress));
    if (this.#readFailure)
      throw new Error(`The query failed before all of its rows were read: ${this.#readFailure.message}`);
    if (this.state.result!.isTruncated) throw new Error('The query was stopped before all of its rows were read.');
    return this.state.result!.rows;
  };

  #set(changes: Partial<State>): void {
    this.#state.value = { ...this.#state.peek(), ...changes };
  }

  #setResult(changes: Partial<Result>): void {
    this.#set({ result: { ...this.state.result!, ...changes } });
  }

  #close(): void {
    if (this.#token) connection.stop(this.#token);
    this.#token = 0;
    if (this.state.result?.isOpen) this.#setResult({ isOpen: false, isTruncated: !this.state.result.isFeed });
  }

  #fail(failure: unknown): void {
    this.#set({ error: trackError(failure) });
    this.#close();
  }

  #execution(): Execution {
    const { database, isAtomic, at, isProfiled } = this.request,
      { signal: stopping } = this.#control,
      began = performance.now();
    const confirm = (writes: CountedWrite[]): Promise<boolean> =>
      new Promise<boolean>(answer => {
        if (stopping.aborted) return answer(false);
        stopping.addEventListener('abort', () => answer(false));
        this.#set({ running: undefined, question: { writes, answer } });
      }).finally(() => this.#set({ question: undefined }));
    return new Execution({
      connection,
      database,
      confirm,
      options: {
        db: r.db(database).raw,
        max_batch_rows: FIRST_ROWS,
        first_batch_scaledown_factor: 1,
        ...(at !== null && { at }),
        ...(isAtomic && { atomic: true }),
        ...(isProfiled && { profile: true }),
      },
      signal: stopping,
      onRequest: (token, label) => this.#set({ running: { token, began, label } }),
      log: (...values) =>
        this.#set({ output: `${this.state.output}${values.map(printed).join(' ')}\n`.slice(-OUTPUT_CHARACTERS) }),
    });
  }

  #noteWrites({ hasWritten, written }: Execution): void {
    if (hasWritten) invalidate();
    if (written.rows || written.uncounted || written.drops)
      this.#set({ written: { ...written, beganMs: this.beganMs, endedMs: Date.now(), restored: signal([]) } });
  }

  #showLast({ last }: Execution): boolean {
    if (this.#isStopped || !last) return false;
    const { raw, response, tookMs } = last,
      { database, at, isProfiled } = this.request;
    this.#token = response.isPartial ? response.token : 0;
    const result = {
      rows: response.isFeed ? response.items.toReversed() : response.items, // the newest change first
      isValue: response.isValue,
      isFeed: response.isFeed,
      isOpen: response.isPartial,
      isTruncated: false,
      at,
      tookMs,
      profile: isProfiled ? response.profile : undefined, // otherwise it has only the total time
      slowQuery: ifSlow(raw, r.db(database).raw, response.profile),
      total: response.items.length,
      isLive: isLiveQuery(raw),
      ...(isLiveQuery(raw) && { rows: [], ...latestOf(response.items) }),
    };
    this.#set({ running: undefined, result, from: tableOf(raw, database) });
    return true;
  }

  async #readFeed(): Promise<void> {
    while (this.#token) {
      const { items, isPartial } = await connection.next(this.#token);
      if (this.#isStopped) return;
      if (!isPartial) this.#token = 0;
      const { rows, total, isLive } = this.state.result!;
      if (!isLive && items.length) this.characters += JSON.stringify(items).length;
      const room = this.characters > FEED_CHARACTERS ? rows.length || 1 : FEED_ROWS;
      const changes = isLive ? latestOf(items) : { rows: [...items.toReversed(), ...rows].slice(0, room) };
      if (items.length || !isPartial) this.#setResult({ ...changes, total: total + items.length, isOpen: isPartial });
      while (this.state.isPaused && !this.#isStopped) await pause(PAUSE_MS);
    }
  }

  async #read(batches: number, onProgress?: (rows: number) => void): Promise<void> {
    const rows = [...this.state.result!.rows];
    try {
      for (let left = batches; left > 0 && this.#token; left -= 1) {
        const { items, isPartial } = await connection.next(this.#token);
        if (this.#isStopped) return;
        for (const item of items) rows.push(item);
        if (!isPartial) this.#token = 0;
        onProgress?.(rows.length);
      }
    } catch (failure) {
      if (this.#isStopped) return;
      this.#fail((this.#readFailure = failure as Error));
    }
    this.#reading = undefined;
    this.#setResult({ rows, isOpen: this.#token !== 0 });
  }
}
