import { useMemo, useState } from 'preact/hooks';
import { ErrorMessage, Message } from '../components/message';
import { plural, msOf, formatTime } from '../format';
import { Empty, Pill } from '../components/controls';
import { iso } from '../components/strip';
import type { LogRow } from '../reql/rows';
import { r, system } from '../reql/terms';
import { ON_REQUEST, useQuery } from '../state/query';
import { useFeed } from '../state/feed';
import { query, setParams, viewAt } from '../state/route';
import { hasHistory } from '../state/activity';
import { fetchNow } from '../state/session';

const MAX_ENTRIES = 1000;
const LEVELS = ['error', 'warn', 'notice', 'info', 'debug'];

export default function Logs() {
  const [incoming, setIncoming] = useState<LogRow[]>([]);
  const [isLive, setLive] = useState(true);
  const { text = '', level = 'info', server = '' } = Object.fromEntries(query.value);
  const { value, error, reload } = useQuery(
    signal => fetchNow<LogRow[]>(system('logs').orderBy(r.desc('id')).limit(MAX_ENTRIES), {}, signal),
    [],
    ON_REQUEST,
  );
  const interrupted = useFeed<{ new_val: LogRow | null }>(
    () => system('logs').changes(),
    'logs',
    isLive,
    changes => {
      if (!changes.length) reload(); // the lines that were logged while the feed was closed
      const lines = changes.flatMap(change => change.new_val ?? []);
      setIncoming(old => [...lines.reverse(), ...old].slice(0, MAX_ENTRIES));
    },
  );
  const lines = useMemo(() => {
    const all = new Map([...incoming, ...(value ?? [])].map(line => [line.id.join(' '), line]));
    return [...all.values()].sort((a, b) => (a.id[0] < b.id[0] ? 1 : -1)).slice(0, MAX_ENTRIES);
  }, [incoming, value]);
  const servers = [...new Set(lines.map(line => line.server))].sort();
  const levels = LEVELS.slice(0, LEVELS.indexOf(level) + 1);
  const shown = lines.filter(
    line =>
      levels.includes(line.level) &&
      (!server || line.server === server) &&
      line.message.toLowerCase().includes(text.toLowerCase()),
  );
  return (
    <div class="page">
      <header class="row wrap">
        <h1>Logs</h1>
        <span class="grow" />
        <input
          type="search"
          aria-label="Text"
          placeholder="Text"
          value={text}
          onInput={event => setParams({ text: event.currentTarget.value || null })}
        />
        <select
          aria-label="Level"
          value={level}
          onChange={event => setParams({ level: event.currentTarget.value || null })}
        >
          <option value="error">Errors</option>
          <option value="warn">Warnings and above</option>
          <option value="notice">Notices and above</option>
          <option value="info">Info and above</option>
          <option value="debug">All levels</option>
        </select>
        {(servers.length > 1 || server) && (
          <select
            aria-label="Server"
            value={server}
            onChange={event => setParams({ server: event.currentTarget.value || null })}
          >
            <option value="">All servers</option>
            {servers.map(name => (
              <option key={name}>{name}</option>
            ))}
          </select>
        )}
        <button class="button" aria-pressed={isLive} onClick={() => setLive(!isLive)}>
          {isLive ? 'Pause' : 'Resume'}
        </button>
      </header>
      <ErrorMessage error={error ?? interrupted} />
      {value && !shown.length && <Empty title="No matching lines" />}
      {shown.length > 0 && (
        <div class="card scroll">
          <table class="plain lines">
            <thead class="sr-only">
              <tr>
                <th>Time</th>
                <th>Server</th>
                <th>Level</th>
                <th>Message</th>
              </tr>
            </thead>
            <tbody>
              {shown.slice(0, 400).map(line => {
                const ms = msOf(line.timestamp);
                return (
                  <tr key={line.id.join(' ')}>
                    <td class="nowrap">
                      {hasHistory.value ? (
                        <button class="link" title="View the data at this time" onClick={() => viewAt(iso(ms))}>
                          {formatTime(ms, true)}
                        </button>
                      ) : (
                        formatTime(ms, true)
                      )}
                    </td>
                    {servers.length > 1 && <td class="nowrap muted">{line.server}</td>}
                    <td>
                      {line.level === 'error' || line.level === 'warn' ? (
                        <Pill tone={line.level === 'error' ? 'bad' : ''}>{line.level}</Pill>
                      ) : (
                        <span class="muted">{line.level}</span>
                      )}
                    </td>
                    <td>
                      <Message text={line.message} />
                    </td>
                  </tr>
                );
              })}
            </tbody>
          </table>
        </div>
      )}
      <p class="muted">
        {plural(shown.length, 'line')}
        {shown.length > 400 ? ', the newest 400 are shown' : ''}. Each server keeps its newest {MAX_ENTRIES}.
      </p>
    </div>
  );
}
