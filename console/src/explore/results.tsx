// Shows a query's result as a table, a tree, JSON or a profile.
import { useMemo, useState } from 'preact/hooks';
import { count, decodePseudoType, plural, plain, seconds, formatTime } from '../format';
import { type FileFormat, jsonChunks, ungrouped } from '../files';
import { downloadResult } from '../components/download';
import { Empty, copy } from '../components/controls';
import { Choice } from '../components/form';
import { Tree } from '../components/document';
import { Grid } from '../components/grid';
import { Icon } from '../components/icons';
import type { ProfileTask } from '../reql/rows';
import { viewedTime } from '../state/route';
import { notify, notifyError } from '../state/toasts';

export interface Result {
  rows: unknown[];
  isValue: boolean;
  isFeed: boolean;
  /** The changefeed of a live query. `rows` has only its latest result. */
  isLive: boolean;
  isOpen: boolean;
  /** The query was stopped, was replaced or failed before its last rows were read. */
  isTruncated: boolean;
  /** The recovery target that was read; null is the present. */
  at: string | null;
  tookMs: number;
  /** Undefined unless the query was run with the option `profile`. */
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
  const size = list ? plural(list.length, isGrouped(result) ? 'group' : 'row') : 'one value';
  if (result.isLive && result.rows.length) return `${size}, ${result.isOpen ? 'live' : 'no longer updated'}`;
  return result.isFeed
    ? `${plural(result.total, 'change')}${isCut(result) ? `, of which the newest ${count(result.rows.length)} are kept` : ''}${result.isOpen ? ', waiting for more' : ''}`
    : `${size}${result.isOpen || result.isTruncated ? ', and more,' : ''} in ${seconds(result.tookMs / 1000)}`;
}

const isCut = ({ isFeed, isLive, rows, total }: Result): boolean => isFeed && !isLive && rows.length < total;

const isGrouped = ({ rows, isValue }: Result): boolean =>
  isValue && (rows[0] as { $reql_type$?: string } | null)?.$reql_type$ === 'GROUPED_DATA';

/** The rows or groups of a result; null if it is a single value. */
function listOf({ rows, isValue }: Result): unknown[] | null {
  const value = isValue ? decodePseudoType(rows[0]) : rows;
  return Array.isArray(value) ? value : null;
}

function Tasks({ tasks, whole }: { tasks: ProfileTask[]; whole: number }) {
  return (
    <ul class="tasks">
      {tasks.map((task, at) => (
        <li key={at}>
          <div class="row">
            <span style={{ width: '80px', flex: 'none' }} class="right muted nowrap">
              {task['duration(ms)'].toFixed(2)} ms
            </span>
            <span class="meter wide-only" style={{ width: '80px', flex: 'none' }}>
              <i style={{ width: `${Math.min(100, (100 * task['duration(ms)']) / whole)}%` }} />
            </span>
            <span>
              {task.description}{' '}
              {task.table !== undefined && (
                <strong>
                  {[
                    task.table,
                    task.index && `index ${task.index}`,
                    task.rows !== undefined && plural(task.rows, 'row'),
                  ]
                    .filter(Boolean)
                    .join(', ')}
                </strong>
              )}
            </span>
          </div>
          {task.sub_tasks && <Tasks tasks={task.sub_tasks} whole={whole} />}
        </li>
      ))}
    </ul>
  );
}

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
  const list = useMemo(() => listOf(result), [result]);
  const shown = list ?? result.rows;
  const text = useMemo(
    () => (view !== 'json' ? '' : JSON.stringify(plain(list ? list.slice(0, printed) : result.rows[0]), null, 2)),
    [view, result, printed],
  );
  const profile = result.profile as ProfileTask[] | undefined;
  const whole = (tasks: ProfileTask[]): number => tasks.reduce((sum, task) => sum + task['duration(ms)'], 0) || 1;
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
      const rows = isWhole ? (result.isValue ? ungrouped(result.rows[0]) : result.rows) : await onAll(setReading);
      await use(rows);
      const size = Array.isArray(rows) ? plural(rows.length, 'row') : 'The value';
      const older = isCut(result)
        ? ` The ${count(result.total - result.rows.length)} older changes were not kept.`
        : '';
      notify(
        `${size} ${done}.${older}${result.isTruncated ? ' There are more: the query ended before they were read.' : ''}`,
      );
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
          <div class="row wrap">
            <button
              class="button plain"
              onClick={() => void withAll(value => copy([...jsonChunks(value)].join('')), 'copied as JSON')}
            >
              <Icon name="copy" size={16} />
              Copy
            </button>
            {(['csv', 'json'] satisfies FileFormat[]).map(format => (
              <button
                key={format}
                class="button plain"
                name={format}
                onClick={() => void withAll(value => downloadResult('result', format, value), 'saved')}
              >
                <Icon name="down" size={16} />
                Save {format.toUpperCase()}
              </button>
            ))}
          </div>
        )}
      </header>
      {view === 'table' &&
        (shown.length ? (
          <Grid label="Rows" rows={shown} onEnd={result.isFeed ? undefined : onMore} onOpen={onOpen} />
        ) : (
          <Empty title={result.isFeed && !result.rows.length ? 'Waiting for changes' : 'No rows'} />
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
            <Empty title="This run was not profiled">
              <p>
                Run the query again in this view to see how its time is spent. A query that writes will write again.
              </p>
            </Empty>
          )}
        </div>
      )}
    </section>
  );
}
