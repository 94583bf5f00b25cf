// The contents of the overview's cards.
import { describeHealth } from '../cluster/member';
import { restoreSeconds } from '../components/outcomes';
import { ago, count, plural, msOf, perSecond, seconds, formatTime } from '../format';
import { Chart } from '../components/chart';
import { Pill } from '../components/controls';
import type {
  ClusterEngine,
  EventRow,
  MemberRow,
  RateHistoryRow,
  ServerStatusRow,
  TableStatsRow,
  UndoJob,
} from '../reql/rows';
import { span } from '../state/activity';
import { href } from '../state/route';

/** A short summary of a `backup_log` event. */
function outcome(event: EventRow): string {
  if (event.error) return event.error;
  const restoreS = restoreSeconds(event);
  if (restoreS !== undefined) return `The recovery took ${seconds(restoreS)}`;
  const what = [...(event.databases ?? []), ...(event.tables ?? [])].join(', ');
  // An undo's `rows` are those that it has examined.
  const { changed = 0, inserted = 0, deleted = 0 } = event as Partial<UndoJob>;
  const rows = event.event.startsWith('undo') ? changed + inserted + deleted : event.rows;
  const parts = [what, rows ? plural(rows, 'row') : '', event.seconds ? `in ${seconds(event.seconds)}` : ''].filter(
    Boolean,
  );
  return parts.join(' ') || event.message;
}

/** now: the server's time in seconds. latest: the current rates, which are the last point. */
export function Rates({
  history,
  now,
  latest,
}: {
  history: RateHistoryRow | null;
  now: number;
  latest: ClusterEngine | undefined;
}) {
  const series = (name: 'read_docs_per_sec' | 'written_docs_per_sec'): number[] =>
    latest ? [...(history?.[name].length ? history[name] : [latest[name]]), latest[name]] : [];
  const times = series('read_docs_per_sec').map(
    (_, at, all) => now - (all.length - 1 - at) * (history?.interval_s ?? 1),
  );
  return (
    <Chart
      label={`Documents read and written per second, over the last ${seconds(Math.max(1, (times.at(-1) ?? 0) - (times[0] ?? 0)))}`}
      height={220}
      unit={count}
      times={times}
      lines={[
        { label: 'read', color: '--accent', values: series('read_docs_per_sec') },
        { label: 'written', color: '--good', values: series('written_docs_per_sec') },
      ]}
    />
  );
}

/** servers: those that respond. members: all, but only for admin. */
export function Load({
  servers,
  members,
  latest,
}: {
  servers: ServerStatusRow[];
  members: MemberRow[];
  latest: ClusterEngine | undefined;
}) {
  const unwell = members.filter(one => one.health !== 'ok');
  return (
    <>
      <dl class="facts">
        <dt>Queries</dt>
        <dd class="right">
          <span class="metric">{latest ? perSecond(latest.queries_per_sec) : '–'}</span> /s
        </dd>
        <dt>Connections</dt>
        <dd class="right">
          <span class="metric">{latest ? count(latest.client_connections) : '–'}</span>
        </dd>
        <dt>Servers</dt>
        <dd class="right">
          <span class="metric">{count(servers.length)}</span>
          {members.length > servers.length && ` of ${members.length}`}
        </dd>
      </dl>
      <ul class="list" style={{ marginTop: '16px' }}>
        {unwell.map(member => (
          <li key={member.id}>
            <i class="dot bad" />
            <span class="grow bad">{describeHealth(member)}</span>
          </li>
        ))}
        {servers
          .filter(one => !unwell.some(member => member.name === one.name))
          .map(member => (
            <li key={member.id}>
              <i class="dot good" />
              <span class="grow truncate">{member.name}</span>
              <span class="muted nowrap">since {formatTime(msOf(member.process.time_started))}</span>
            </li>
          ))}
      </ul>
    </>
  );
}

export function BusiestTables({ tables }: { tables: TableStatsRow[] }) {
  if (!tables.length) return <p class="muted">There are no tables yet.</p>;
  return (
    <table class="plain">
      <thead>
        <tr>
          <th>Table</th>
          <th class="right">Read</th>
          <th class="right">Written</th>
        </tr>
      </thead>
      <tbody>
        {tables.map(row => (
          <tr key={`${row.db}.${row.table}`}>
            <td>
              <a href={href(['data', row.db, row.table])}>
                {row.db}.{row.table}
              </a>
            </td>
            <td class="right">{perSecond(row.query_engine.read_docs_per_sec)}/s</td>
            <td class="right">{perSecond(row.query_engine.written_docs_per_sec)}/s</td>
          </tr>
        ))}
      </tbody>
    </table>
  );
}

const MAX_EVENTS = 8;

/** Adds the drops, of which the server's event log has only the large ones. */
function withDrops(logged: EventRow[]): EventRow[] {
  const drops = (span.value?.activity?.drops ?? []).map(({ uuid, log_index: logIndex, table, time }) => ({
    id: `${uuid} ${logIndex}`,
    event: 'table dropped',
    message: table,
    time: { epoch_time: Date.parse(time) / 1000 },
  }));
  return [...logged, ...drops].sort((a, b) => msOf(b.time) - msOf(a.time)).slice(0, MAX_EVENTS);
}

export function Events({ events: logged }: { events: EventRow[] }) {
  const events = withDrops(logged);
  if (!events.length)
    return <p class="muted">Nothing yet. Backups, drills, restores and destructive queries are listed here.</p>;
  return (
    <ul class="list">
      {events.map(event => (
        <li key={event.id}>
          <Pill tone={/failed|cancelled|destructive|dropped/.test(event.event) ? 'bad' : 'good'}>{event.event}</Pill>
          <span class="grow truncate" title={event.message}>
            {outcome(event).replaceAll('`', '')}
          </span>
          <span class="muted nowrap">{ago(msOf(event.time))}</span>
        </li>
      ))}
    </ul>
  );
}
