// Shows a query's result as a table, a tree, JSON or a profile.
import { useMemo, useState } from 'preact/hooks';
import { count, plural, plain, seconds, formatTime } from '../format';
import { download } from '../components/download';
import { Choice, Empty, notify, notifyError } from '../components/controls';
import { Tree } from '../components/document';
import { Grid } from '../components/grid';
import { Icon } from '../components/icons';
import { viewedTime } from '../state/route';

export interface Result {
  rows: unknown[];
  isValue: boolean;
  isFeed: boolean;
  isOpen: boolean;
  /** The query was stopped, was replaced or failed before its last rows were read. */
  isTruncated: boolean;
  /** The recovery target that was read; null is the present. */
  at: string | null;
  tookMs: number;
  profile: unknown;
  /** The query in the wire format, if it was slow. */
  slowQuery: string | undefined;
  total: number;
}
export type View = 'table' | 'tree' | 'json' | 'profile';

const VIEWS = [
  ['table', 'Table'],
  ['tree', 'Tree'],
  ['json', 'JSON'],
  ['profile', 'Profile'],
] as const;
const PRINTED = 500;

/** A one-line summary of a result. */
export function summaryOf(result: Result): string {
  const list = listOf(result);
  return result.isFeed
    ? `${plural(result.total, 'change')}${result.isOpen ? ', waiting for more' : ''}`
    : `${list ? plural(list.length, 'row') : 'one value'}${result.isOpen || result.isTruncated ? ', and more,' : ''} in ${seconds(result.tookMs / 1000)}`;
}

const listOf = ({ rows, isValue }: Result): unknown[] | null =>
  isValue ? (Array.isArray(rows[0]) ? (rows[0] as unknown[]) : null) : rows;

interface Task {
  description?: string;
  'duration(ms)'?: number;
  sub_tasks?: Task[];
  parallel_tasks?: Task[][];
}

function Tasks({ tasks, whole }: { tasks: Task[]; whole: number }) {
  return (
    <ul style={{ paddingLeft: '16px' }}>
      {tasks.map((task, at) => (
        <li key={at}>
          <div class="row">
            <span style={{ width: '80px' }} class="right muted nowrap">
              {task['duration(ms)'] === undefined ? '' : `${task['duration(ms)'].toFixed(2)} ms`}
            </span>
            <span class="meter" style={{ width: '80px', flex: 'none' }}>
              <i style={{ width: `${Math.min(100, (100 * (task['duration(ms)'] ?? 0)) / whole)}%` }} />
            </span>
            <span>{task.description ?? 'The whole query'}</span>
          </div>
          {task.sub_tasks && <Tasks tasks={task.sub_tasks} whole={whole} />}
        </li>
      ))}
    </ul>
  );
}

const CHUNK_ROWS = 1000;

/** Serializes in chunks, because all rows of a large table may not fit into one string. */
function* jsonChunks(value: unknown): Generator<string> {
  if (!Array.isArray(value) || value.length === 0) {
    yield JSON.stringify(value, null, 2);
    return;
  }
  for (let at = 0; at < value.length; at += CHUNK_ROWS) {
    const part = JSON.stringify(value.slice(at, at + CHUNK_ROWS), null, 2);
    yield `${at ? ',' : '['}${part.slice(1, -2)}`;
  }
  yield '\n]';
}

const save = (value: unknown): void => download('result.json', [...jsonChunks(value)], 'application/json');

export function Results({
  result,
  view,
  onView,
  onMore,
  onAll,
  onStop,
  onOpen,
  isStale,
}: {
  result: Result;
  view: View;
  onView: (view: View) => void;
  onMore: () => void;
  onAll: (onProgress: (rows: number) => void) => Promise<unknown[]>;
  onStop: () => void;
  /** The result belongs to an earlier query. */
  isStale: boolean;
  onOpen?: (row: unknown) => void;
}) {
  const [printed, setPrinted] = useState(PRINTED);
  const [reading, setReading] = useState<number>();
  const list = listOf(result);
  const shown = list ?? result.rows;
  const text = useMemo(
    () => (view !== 'json' ? '' : JSON.stringify(plain(list ? list.slice(0, printed) : result.rows[0]), null, 2)),
    [view, result, printed],
  );
  const profile = result.profile as Task[] | undefined;
  const whole = (tasks: Task[]): number => tasks.reduce((sum, task) => sum + (task['duration(ms)'] ?? 0), 0) || 1;
  const origin = isStale
    ? ', from an earlier query'
    : result.at === viewedTime.value
      ? ''
      : `, as of ${result.at === null ? 'now' : Number.isNaN(Date.parse(result.at)) ? result.at : formatTime(Date.parse(result.at), true)}`;
  /** Passes the complete result to `use`, after fetching any remaining rows. */
  const withAll = async (use: (value: unknown) => Promise<void> | void, done: string): Promise<void> => {
    const isWhole = !result.isOpen || result.isFeed;
    try {
      if (!isWhole) setReading(list!.length);
      const rows = isWhole ? (list ?? result.rows[0]) : await onAll(setReading);
      await use(rows);
      const size = Array.isArray(rows) ? plural(rows.length, 'row') : 'The value';
      notify(`${size} ${done}.${result.isTruncated ? ' There are more: the query ended before they were read.' : ''}`);
    } catch (failure) {
      notifyError(failure);
    } finally {
      setReading(undefined);
    }
  };
  const next = result.isOpen && !result.isFeed && (
    <button class="button" onClick={onMore}>
      Load more rows
    </button>
  );
  return (
    <section class={`results ${isStale ? 'dim' : ''}`} aria-label="Result">
      <header class="row wrap">
        <Choice label="View" value={view} onChange={onView} options={VIEWS} />
        <span class="muted" role="status">
          {summaryOf(result)}
          {origin}
        </span>
        <span class="grow" />
        {reading !== undefined ? (
          <>
            <span class="muted">Reading all, {plural(reading, 'row')} so far</span>
            <button class="button" onClick={onStop}>
              Stop
            </button>
          </>
        ) : (
          <>
            <button
              class="button plain"
              onClick={() =>
                void withAll(async value => {
                  if (!window.isSecureContext) throw new Error('The browser allows copying only over HTTPS. Use Save.');
                  await navigator.clipboard.writeText([...jsonChunks(value)].join(''));
                }, 'copied as JSON')
              }
            >
              <Icon name="copy" size={16} />
              Copy
            </button>
            <button class="button plain" onClick={() => void withAll(save, 'saved')}>
              <Icon name="down" size={16} />
              Save
            </button>
          </>
        )}
      </header>
      {view === 'table' &&
        (shown.length ? (
          <Grid label="Rows" rows={shown} onEnd={result.isFeed ? undefined : onMore} onOpen={onOpen} />
        ) : (
          <Empty title={result.isFeed ? 'Waiting for changes' : 'No rows'} />
        ))}
      {view === 'tree' && (
        <div class="card grow" style={{ overflow: 'auto' }} tabIndex={0}>
          <Tree value={list ?? result.rows[0]} />
          {next}
        </div>
      )}
      {view === 'json' && (
        <div class="card grow" style={{ overflow: 'auto' }} tabIndex={0}>
          <pre>{text}</pre>
          {list && list.length > printed && (
            <button class="button" onClick={() => setPrinted(printed * 4)}>
              {count(list.length - printed)} more
            </button>
          )}
          {!(list && list.length > printed) && next}
        </div>
      )}
      {view === 'profile' && (
        <div class="card grow" style={{ overflow: 'auto' }} tabIndex={0}>
          {profile?.length ? (
            <Tasks tasks={profile} whole={whole(profile)} />
          ) : (
            <p class="muted">Run the query again in this view to see how its time was spent.</p>
          )}
        </div>
      )}
    </section>
  );
}
