import { useEffect } from 'preact/hooks';
import { Issues } from '../overview/issues';
import { Summary } from '../overview/summary';
import { ago, count, plural, msOf, perSecond, seconds, formatTime } from '../format';
import { Chart } from '../components/chart';
import { Pill, ErrorMessage } from '../components/controls';
import { type Term, r, system } from '../reql/terms';
import { useQuery } from '../state/query';
import { href } from '../state/route';
import { everyS, canReadSystem, serverStatus } from '../state/server';
import { fetchNow, session } from '../state/session';

interface TableStats {
  db: string;
  table: string;
  query_engine: { read_docs_per_sec: number; written_docs_per_sec: number };
}
interface Event {
  time: unknown;
  event: string;
  message: string;
  id: string;
  rows?: number;
  seconds?: number;
  error?: string | null;
  name?: string;
  databases?: string[];
  tables?: string[];
}
interface Member {
  id: string;
  name: string;
  process: { version: string; time_started: unknown };
  network: { reql_port: number };
}

/** The row `stats.get(['history'])`: averages per interval, oldest first. */
interface RateHistory {
  interval_s: number;
  read_docs_per_sec: number[];
  written_docs_per_sec: number[];
}

/** A short summary of a `backup_log` event. */
function outcome(event: Event): string {
  if (event.error) return event.error;
  const what = [...(event.databases ?? []), ...(event.tables ?? [])].join(', ');
  const parts = [
    what,
    event.rows ? plural(event.rows, 'row') : '',
    event.seconds ? `in ${seconds(event.seconds)}` : '',
  ].filter(Boolean);
  return parts.join(' ') || event.message;
}

export default function Overview() {
  useEffect(() => {
    everyS.value = 3;
    return () => {
      everyS.value = 8;
    };
  }, []);
  const { value, error } = useQuery(
    signal =>
      fetchNow<{ tables: TableStats[]; events: Event[]; members: Member[]; history: RateHistory | null; now: number }>(
        r.expr({
          tables: system('stats')
            .filter((row: Term) => row('id').nth(0).eq('table'))
            .coerceTo('array')
            .orderBy(
              r.desc((row: Term) =>
                row('query_engine')('read_docs_per_sec').add(row('query_engine')('written_docs_per_sec')),
              ),
            )
            .limit(8),
          events: system('backup_log')
            .filter((row: Term) => row('event').match('^(expire|look|synthesise) successful|planned$').eq(null))
            .coerceTo('array')
            .orderBy(r.desc('id'))
            .limit(8),
          members: system('server_status').coerceTo('array'),
          history: system('stats').get(['history']),
          now: r.now().toEpochTime(),
        }),
        {},
        signal,
      ),
    [],
    10,
  );
  if (canReadSystem.value === false) {
    return (
      <div class="page">
        <p class="headline">
          Welcome, {session.value!.user}.{' '}
          <span class="muted">
            Your tables are on the <a href={href(['data'])}>Data</a> page.
          </span>
        </p>
        <p class="muted">
          The server's status is shown to users who can read the database <code>rethinkdb</code>.
        </p>
      </div>
    );
  }
  const latest = serverStatus.value?.engine;
  const history = value?.history;
  // The current rate is the last point.
  const series = (name: 'read_docs_per_sec' | 'written_docs_per_sec'): number[] =>
    value && latest ? [...(history?.[name] ?? []), latest[name]] : [];
  const times = series('read_docs_per_sec').map(
    (_, at, all) => value!.now - (all.length - 1 - at) * (history?.interval_s ?? 0),
  );
  return (
    <div class="page">
      <h1 class="sr-only">Overview</h1>
      <Summary />
      <Issues />
      <div class="columns">
        <section class="card c8">
          <header>
            <h2>Reads and writes</h2>
            <span class="row muted">
              <i class="dot" style={{ color: 'var(--accent)' }} />
              read {latest ? perSecond(latest.read_docs_per_sec) : ''}/s
              <i class="dot" style={{ color: 'var(--good)' }} />
              written {latest ? perSecond(latest.written_docs_per_sec) : ''}/s
            </span>
          </header>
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
        </section>
        <section class="card c4">
          <header>
            <h2>Now</h2>
          </header>
          <dl class="facts">
            <dt>Queries</dt>
            <dd class="right">
              <span class="metric">{latest ? perSecond(latest.queries_per_sec) : '–'}</span> /s
            </dd>
            <dt>Connections</dt>
            <dd class="right">
              <span class="metric">
                {serverStatus.value ? count(serverStatus.value.engine.client_connections) : '–'}
              </span>
            </dd>
            <dt>Servers</dt>
            <dd class="right">
              <span class="metric">{value ? count(value.members.length) : '–'}</span>
            </dd>
          </dl>
          <ul class="list" style={{ marginTop: '16px' }}>
            {value?.members.map(member => (
              <li key={member.id}>
                <i class="dot good" />
                <span class="grow truncate">{member.name}</span>
                <span class="muted nowrap">since {formatTime(msOf(member.process.time_started))}</span>
              </li>
            ))}
          </ul>
        </section>
        <section class="card c6">
          <header>
            <h2>Busiest tables</h2>
            <a href={href(['data'])}>All tables</a>
          </header>
          {value && !value.tables.length && <p class="muted">There are no tables yet.</p>}
          {value && value.tables.length > 0 && (
            <table class="plain">
              <thead>
                <tr>
                  <th>Table</th>
                  <th class="right">Read</th>
                  <th class="right">Written</th>
                </tr>
              </thead>
              <tbody>
                {value.tables.map(row => (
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
          )}
        </section>
        <section class="card c6">
          <header>
            <h2>Recent events</h2>
            <a href={href(['logs'])}>All logs</a>
          </header>
          {value && !value.events.length && (
            <p class="muted">Nothing yet. Backups, drills and restores are listed here.</p>
          )}
          <ul class="list">
            {value?.events.map(event => (
              <li key={event.id}>
                <Pill tone={/failed|cancelled/.test(event.event) ? 'bad' : 'good'}>{event.event}</Pill>
                <span class="grow truncate" title={event.message}>
                  {outcome(event)}
                </span>
                <span class="muted nowrap">{ago(msOf(event.time))}</span>
              </li>
            ))}
          </ul>
        </section>
      </div>
      <ErrorMessage error={error} />
      {serverStatus.value && (
        <p class="muted">{plural(serverStatus.value.vaults.length, 'vault')} · rates cover all servers</p>
      )}
    </div>
  );
}
