// The query history: recent write queries with their users, each linked to its undo page.
import { ErrorMessage } from '../components/message';
import { SelectorInput, Tags, Uncovered } from '../components/selectors';
import { plural, msOf, formatTime } from '../format';
import { Empty } from '../components/controls';
import { SearchProgress, search } from '../components/log_search';
import type { WriteRow, WritesReport } from '../reql/rows';
import { openBranch } from '../state/branch';
import { useQuery } from '../state/query';
import { href, setParams } from '../state/route';
import { listOf, paramsOf, problemOf, tagsOf, whereOf } from '../state/selectors';
import { session, isAdmin } from '../state/session';
import { loadUndos, selectedTags, undoOf } from '../state/undos';
import { SELECTED, describeAddresses, describeCounts, labelOf, urlOf } from '../state/writes';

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

function describeChange({ change, what, name }: WriteRow['changes'][number]): string {
  if (OF_TABLE.has(what)) return `${change} the ${what} of ${name}`;
  return OF_DATA.has(what) ? `${change} ${what} ${name}` : `${change} ${name} in ${what}`;
}

function Line({ write }: { write: WriteRow }) {
  const isOfRows = write.inserted + write.changed + write.deleted > 0;
  const mayUndo = isAdmin.value || write.user === session.value?.user;
  const { largest, variants } = write;
  const selectors = paramsOf('where', 'tags');
  const changes = write.changes.map(describeChange).join(', ');
  return (
    <li>
      <span class="muted nowrap">{formatTime(msOf(write.time), true)}</span>
      <div class="grow">
        {isOfRows && !mayUndo ? (
          `${labelOf(write.user)} ${describeCounts(write)} of ${write.tables.join(', ')}`
        ) : isOfRows ? (
          <a href={urlOf(write.query, selectors)}>
            {labelOf(write.user)} {describeCounts(write)} of {write.tables.join(', ')}
          </a>
        ) : (
          `${labelOf(write.user)} ${changes}`
        )}
        <span class="muted">
          {write.queries > 1 && ` · ${plural(write.queries, 'query', 'queries')}`}
          {describeAddresses(write) && ` · from ${describeAddresses(write)}`}
          {write.addresses !== undefined && ` · until ${formatTime(msOf(write.until), true)}`}
          {undoOf(write) && ' · undone'}
        </span>
        <code class="muted">{write.text}</code>
        <Tags of={write.tags ?? selectedTags(write.query)} />
        {largest && (
          <a href={mayUndo ? urlOf(largest.query, selectors) : undefined}>
            Largest query: {plural(largest.rows, 'row')}
          </a>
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
  const params = paramsOf('since', 'user', 'tables', 'where', 'tags');
  const { since = '-1h', user, tables, where, tags } = params;
  useQuery(loadUndos, []);
  const { value, error, isLoading, reload } = useQuery(
    async signal => {
      if (Object.entries(params).some(([name, text]) => problemOf(name, text))) return undefined; // its field says why
      const filter = {
        ...(user && { user }),
        ...(tables && { tables: listOf(tables) }),
        ...whereOf(where),
        ...tagsOf(tags),
      };
      return search<WritesReport>('writes', [since, 'latest', { limit: SHOWN, fold: !tags, ...filter }], signal);
    },
    [params],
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
      <div class="row wrap selectors">
        <select aria-label="Since" value={since} onChange={event => setParams({ since: event.currentTarget.value })}>
          {[...SPANS, ...(SPANS.some(([words]) => words === since) ? [] : [[since, `Since ${since}`]])].map(
            ([words, label]) => (
              <option key={words} value={words}>
                {label}
              </option>
            ),
          )}
        </select>
        <SelectorInput name="user" />
        <SelectorInput name="tables" />
        <SelectorInput name="where" />
        <SelectorInput name="tags" />
        <button class="button" disabled={isLoading} onClick={reload}>
          Refresh
        </button>
      </div>
      <ErrorMessage error={error} />
      {!value && isLoading && <p class="muted">Reading the log …</p>}
      <SearchProgress table="writes" />
      <Uncovered tables={value?.uncovered} />
      {!!value?.writes.length && (where ?? tags) && (
        <a class="button" style={{ alignSelf: 'start' }} href={urlOf(SELECTED, { ...params, since })}>
          Undo {isAdmin.value ? 'all' : 'your'} matching writes …
        </a>
      )}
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
