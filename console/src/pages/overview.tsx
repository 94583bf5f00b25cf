import { useEffect } from 'preact/hooks';
import { ErrorMessage } from '../components/message';
import { BusiestTables, Events, Load, Rates } from '../overview/cards';
import { Issues } from '../overview/issues';
import { Summary } from '../overview/summary';
import { plural, perSecond } from '../format';
import { Card, Isolated } from '../components/isolated';
import type { EventRow, RateHistoryRow, ServerStatusRow, TableStatsRow } from '../reql/rows';
import { type Term, r, system } from '../reql/terms';
import { Outdated, useQuery } from '../state/query';
import { href } from '../state/route';
import { mayReadStatus, issues, loadMembers, serverStatus, statusError } from '../state/server';
import { mayReadSystem } from '../state/permissions';
import { fetchNow, isAdmin, session } from '../state/session';

export default function Overview() {
  if (mayReadStatus.value && mayReadSystem('backup_log', 'server_status')) return <Status />;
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

function Status() {
  const { value, error, reload } = useQuery(
    signal =>
      fetchNow<{
        tables: TableStatsRow[];
        events: EventRow[];
        servers: ServerStatusRow[];
        history: RateHistoryRow | null;
        now: number;
      }>(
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
            .filter((row: Term) => row('event').match('^(expire|look|synthesise) successful|planned|preview').eq(null))
            .filter((row: Term) => row('message').match('\\(dry run\\)').eq(null))
            .coerceTo('array')
            .orderBy(r.desc('id'))
            .limit(8),
          servers: system('server_status').coerceTo('array'),
          history: system('stats').get(['history']),
          now: r.now().toEpochTime(),
        }),
        {},
        signal,
      ),
    [],
    10,
  );
  const issueTypes = issues.value.map(one => one.type).join();
  const members = useQuery(async signal => (isAdmin.value ? loadMembers(signal) : []), [issueTypes], 10).value ?? [];
  useEffect(() => {
    if (value) reload(); // so that the cards do not contradict a new issue
  }, [issueTypes]);
  const latest = statusError.value ? undefined : serverStatus.value?.engine;
  const legend = latest && (
    <span class="row muted">
      <i class="dot" style={{ color: 'var(--accent)' }} />
      read {perSecond(latest.read_docs_per_sec)}/s
      <i class="dot" style={{ color: 'var(--good)' }} />
      written {perSecond(latest.written_docs_per_sec)}/s
    </span>
  );
  return (
    <div class="page">
      <h1 class="sr-only">Overview</h1>
      <Isolated name="The summary">
        <Summary />
      </Isolated>
      <Issues members={members} />
      {!statusError.value && <ErrorMessage error={error instanceof Outdated ? (error.cause as Error) : error} />}
      {value && !error && (
        <div class="columns">
          <Card title="Reads and writes" class="c8" action={legend}>
            <Rates history={value.history} now={value.now} latest={latest} />
          </Card>
          <Card title="Now" class="c4">
            <Load servers={value.servers} members={members} latest={latest} />
          </Card>
          <Card title="Busiest tables" class="c6" action={<a href={href(['data'])}>All tables</a>}>
            <BusiestTables tables={value.tables} />
          </Card>
          <Card title="Recent events" class="c6" action={<a href={href(['logs'])}>All logs</a>}>
            <Events events={value.events} />
          </Card>
        </div>
      )}
      {serverStatus.value && (
        <p class="muted">{plural(serverStatus.value.vaults.length, 'vault')} · rates cover all servers</p>
      )}
    </div>
  );
}
