// The query history: recent write queries with their users, each linked to its undo page.
import { ErrorMessage } from '../components/message';
import { plural, msOf, formatTime } from '../format';
import { Empty } from '../components/controls';
import { SearchProgress, search } from '../components/log_search';
import type { WriteRow, WritesReport } from '../reql/rows';
import { openBranch } from '../state/branch';
import { useQuery } from '../state/query';
import { href, setParams, query } from '../state/route';
import { isAdmin } from '../state/server';
import { session } from '../state/session';
import { loadUndos, undoneQueries } from '../state/undos';
import { urlOf, describeAddresses, describeCounts, labelOf } from '../state/writes';

/** The path segment of this page, in place of a query ID. */
export const WRITES = 'writes';
const OF_DATA = new Set(['database', 'table', 'index']);
const OF_TABLE = new Set(['schema', 'write hook']);
const SHOWN = 200;
const SPANS = [
  ['-1h', 'The last hour'],
  ['-1d', 'The last day'],
  ['-7d', 'The last week'],
] as const;

const listOf = (text: string): string[] => text.split(/[\s,]+/).filter(Boolean);

function describeChange({ change, what, name }: WriteRow['changes'][number]): string {
  if (OF_TABLE.has(what)) return `${change} the ${what} of ${name}`;
  return OF_DATA.has(what) ? `${change} ${what} ${name}` : `${change} ${name} in ${what}`;
}

function Line({ write }: { write: WriteRow }) {
  const isOfRows = write.inserted + write.changed + write.deleted > 0;
  const mayUndo = isAdmin.value || write.user === session.value?.user;
  const { largest, variants } = write;
  const changes = write.changes.map(describeChange).join(', ');
  return (
    <li>
      <span class="muted nowrap">{formatTime(msOf(write.time), true)}</span>
      <div class="grow">
        {isOfRows && !mayUndo ? (
          `${labelOf(write.user)} ${describeCounts(write)} of ${write.tables.join(', ')}`
        ) : isOfRows ? (
          <a href={urlOf(write.query)}>
            {labelOf(write.user)} {describeCounts(write)} of {write.tables.join(', ')}
          </a>
        ) : (
          `${labelOf(write.user)} ${changes}`
        )}
        <span class="muted">
          {write.queries > 1 && ` · ${plural(write.queries, 'query', 'queries')}`}
          {describeAddresses(write) && ` · from ${describeAddresses(write)}`}
          {write.addresses !== undefined && ` · until ${formatTime(msOf(write.until), true)}`}
          {undoneQueries.value.has(write.query) && ' · undone'}
        </span>
        <code class="muted">{write.text}</code>
        {largest && (
          <a href={mayUndo ? urlOf(largest.query) : undefined}>Largest query: {plural(largest.rows, 'row')}</a>
        )}
        {variants && (
          <span class="muted">
            All variants of this statement, which name other fields: {plural(variants.queries, 'query', 'queries')}{' '}
            {describeCounts(variants)} until {formatTime(msOf(variants.until), true)}
          </span>
        )}
        {write.changes.map(one => one.bring_back && <code key={one.name}>{one.bring_back}</code>)}
      </div>
    </li>
  );
}

export function WritesPage() {
  const param = (name: string): string => query.value.get(name) ?? '';
  const since = param('since') || '-1h',
    user = param('user'),
    tables = param('tables');
  useQuery(loadUndos, []);
  const options = {
    limit: SHOWN,
    fold: true,
    ...(user ? { user } : {}),
    ...(tables ? { tables: listOf(tables) } : {}),
  };
  const { value, error, isLoading, reload } = useQuery(
    signal => search<WritesReport>('writes', [since, 'latest', options], signal),
    [since, options],
  );
  return (
    <div class="page">
      <header class="stack tight">
        {isAdmin.value && openBranch === null && <a href={href(['time'])}>‹ Time</a>}
        <h1>Query history</h1>
        {!isAdmin.value && (
          <p class="muted">Writes to the tables that you can read. Open one of your own queries to undo it.</p>
        )}
      </header>
      <div class="row wrap">
        <select aria-label="Since" value={since} onChange={event => setParams({ since: event.currentTarget.value })}>
          {SPANS.map(([words, label]) => (
            <option key={words} value={words}>
              {label}
            </option>
          ))}
        </select>
        <input
          type="search"
          aria-label="User"
          placeholder="User"
          value={user}
          onChange={event => setParams({ user: event.currentTarget.value || null })}
        />
        <input
          type="search"
          class="grow"
          style={{ minWidth: '240px' }}
          aria-label="Tables"
          placeholder="Tables, such as shop.items"
          value={tables}
          onChange={event => setParams({ tables: event.currentTarget.value || null })}
        />
        <button class="button" disabled={isLoading} onClick={reload}>
          Refresh
        </button>
      </div>
      <ErrorMessage error={error} />
      {!value && isLoading && <p class="muted">Reading the log …</p>}
      <SearchProgress table="writes" />
      {value && !value.writes.length && <Empty title="No writes" />}
      {value && value.writes.length > 0 && (
        <ul class="card list writes">
          {value.writes.map(write => (
            <Line key={write.query} write={write} />
          ))}
        </ul>
      )}
      {value && value.more > 0 && <p class="muted">{plural(value.more, 'earlier line')} not shown.</p>}
      {!!value?.unknown_origin && (
        <p class="muted">
          {plural(value.unknown_origin, 'write')} of unknown origin not shown. Clear the user to see all.
        </p>
      )}
      {value && value.since !== null && (
        <p class="muted">The query history starts at {formatTime(msOf(value.since), true)}.</p>
      )}
    </div>
  );
}
