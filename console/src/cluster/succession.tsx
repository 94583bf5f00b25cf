// Whether this cluster is the current one, and which cluster it succeeded.
import { ErrorMessage, Message } from '../components/message';
import { count } from '../format';
import { Pill } from '../components/controls';
import type { SuccessionRow } from '../reql/rows';
import { system } from '../reql/terms';
import { useQuery } from '../state/query';
import { issues } from '../state/server';
import { fetchNow, isFenced } from '../state/session';

const ISSUES = ['cluster_not_current', 'cluster_has_rival']; // their descriptions have the commands to run
const STATES: Record<SuccessionRow['state'], string> = {
  current: 'This cluster is current: no standby has replaced it.',
  demoted: 'This cluster was demoted, and is read-only.',
  replaced: 'This cluster was replaced, and is read-only.',
};

export function Succession() {
  const { value, error } = useQuery(signal => fetchNow<SuccessionRow>(system('succession').nth(0), {}, signal), [], 4);
  const row = error ? undefined : value;
  const open = issues.value.filter(issue => ISSUES.includes(issue.type));
  return (
    <section class="card stack succession" aria-label="Failover to a standby">
      <div class="row">
        <h2>Failover to a standby</h2>
        {row && <Pill tone={row.state === 'current' ? 'good' : 'bad'}>{row.state}</Pill>}
      </div>
      <ErrorMessage error={error} />
      {row && !isFenced.value && <p>{STATES[row.state]}</p>}
      {open.map(issue => (
        <div class={issue.critical ? 'error' : 'note'} key={issue.id}>
          <Message text={issue.description} />
        </div>
      ))}
      {row && (
        <dl class="facts">
          <dt>Cluster ID</dt>
          <dd class="mono">{row.id}</dd>
          <dt>Predecessor</dt>
          <dd>
            {row.predecessor === null ? 'None is recorded' : <span class="mono">{row.predecessor}</span>}
            {row.fork_index !== null && `, up to log index ${count(row.fork_index)}`}
          </dd>
          {row.replaced_by !== null && (
            <>
              <dt>Replaced by</dt>
              <dd class="mono">{row.replaced_by}</dd>
            </>
          )}
        </dl>
      )}
      <p class="muted">
        A cluster does not know its standbys. Each shows its state and lag on its own web port, and in the metric{' '}
        <code>rewinddb_standby_healthy</code>.
      </p>
    </section>
  );
}
