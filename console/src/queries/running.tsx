// The queries that are running now, each with a button that cancels it.
import { useState } from 'preact/hooks';
import { ErrorMessage } from '../components/message';
import { Tags } from '../components/selectors';
import { seconds } from '../format';
import { Dialog } from '../components/controls';
import type { QueryJobRow } from '../reql/rows';
import { r, system } from '../reql/terms';
import type { Action } from '../state/actions';
import { useQuery } from '../state/query';
import { mayReadSystem, mayWriteSystem } from '../state/permissions';
import { fetchNow } from '../state/session';
import { notify } from '../state/toasts';

const POLL_S = 2;
const MAX_SHOWN = 50;

const isFeed = ({ info }: QueryJobRow): boolean => /\.changes\(/.test(info.query);

/** Brief queries of system tables are the console's own polls, such as the one that lists them. */
const isPoll = ({ info, duration_sec: duration }: QueryJobRow): boolean =>
  duration < 1 && info.query.includes('r.db("rethinkdb")');

export const Running = () =>
  mayReadSystem('jobs') ? (
    <RunningQueries />
  ) : (
    <p class="muted">
      They are shown to users who can read the table <code>rethinkdb.jobs</code>.
    </p>
  );

function RunningQueries() {
  const { value, error } = useQuery(
    signal =>
      fetchNow<QueryJobRow[]>(system('jobs').filter({ type: 'query' }).orderBy(r.desc('duration_sec')), {}, signal),
    [],
    POLL_S,
  );
  const [target, setTarget] = useState<QueryJobRow>();
  const cancel: Action = async writer => {
    const { deleted } = await writer.write<{ deleted: number }>(system('jobs').get(target!.id).delete());
    notify(deleted ? 'The query was cancelled.' : 'The query had already ended.');
  };
  // Changefeeds run for as long as their clients, and would hide the slow queries.
  const all = (error ? [] : (value ?? []))
    .filter(one => !isPoll(one))
    .sort((a, b) => Number(isFeed(a)) - Number(isFeed(b)));
  return (
    <>
      <ErrorMessage error={error} />
      {value && !error && !all.length && <p class="muted">No query is running.</p>}
      {all.length > 0 && (
        <table class="plain stacks running">
          <thead>
            <tr>
              <th>Query</th>
              <th>Client</th>
              <th class="right">Duration</th>
              <th>
                <span class="sr-only">Actions</span>
              </th>
            </tr>
          </thead>
          <tbody>
            {all.slice(0, MAX_SHOWN).map(one => (
              <tr key={one.id[1]}>
                <td class="whole">
                  <code class="query-text" title={one.info.query}>
                    {one.info.label && `${one.info.label}: `} {one.info.query}
                  </code>
                </td>
                <td>
                  {one.info.user}{' '}
                  <span class="muted">
                    from {one.info.client_address}:{one.info.client_port} on {one.servers.join(', ')}
                  </span>
                  <Tags of={one.info.tags} />
                </td>
                <td class="right nowrap">{seconds(one.duration_sec)}</td>
                <td class="right">
                  {mayWriteSystem('jobs') && (
                    <button class="button danger" onClick={() => setTarget(one)}>
                      Cancel …
                    </button>
                  )}
                </td>
              </tr>
            ))}
          </tbody>
        </table>
      )}
      {all.length > MAX_SHOWN && <p class="muted">{all.length - MAX_SHOWN} more are not shown.</p>}
      {target && (
        <Dialog
          title="Cancel this query?"
          action="Cancel the query"
          dismissal="Keep it running"
          isDestructive
          onClose={() => setTarget(undefined)}
          onAction={cancel}
        >
          <code class="query-text">{target.info.query}</code>
          <p>Its client gets an error. Rows that it has already written stay written.</p>
        </Dialog>
      )}
    </>
  );
}
