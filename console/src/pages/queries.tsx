// Running queries, and the statistics per query shape.

import { Confirm } from '../components/controls';
import { Card } from '../components/isolated';
import { ErrorMessage } from '../components/message';
import { Running } from '../queries/running';
import { type Column, SORT_ORDERS, Shapes } from '../queries/shapes';
import type { QueryStatsRow } from '../reql/rows';
import { r, system } from '../reql/terms';
import { useQuery } from '../state/query';
import { query, setParams } from '../state/route';
import { fetchNow, isAdmin } from '../state/session';

const POLL_S = 5;
const MAX_SHOWN = 100;

export default function Queries() {
  const order: Column = SORT_ORDERS.find(([name]) => name === query.value.get('order'))?.[0] ?? 'total_sec';
  const { value, error } = useQuery(
    signal => fetchNow<QueryStatsRow[]>(system('query_stats').orderBy(r.desc(order)).limit(MAX_SHOWN), {}, signal),
    [order],
    POLL_S,
  );

  const controls = (
    <div class="row">
      <select aria-label="Sort by" value={order} onChange={event => setParams({ order: event.currentTarget.value })}>
        {SORT_ORDERS.map(([name, text]) => (
          <option key={name} value={name}>
            {text}
          </option>
        ))}
      </select>
      {isAdmin.value && (
        <Confirm
          class="button"
          button="Reset …"
          title="Reset the statistics?"
          action="Reset"
          onAction={writer => writer.write(system('query_stats').delete())}
        >
          <p>The statistics of all users and servers start again from zero.</p>
        </Confirm>
      )}
    </div>
  );
  return (
    <div class="page">
      <h1>{isAdmin.value ? 'Queries' : 'Your queries'}</h1>
      <Card title="Running" class="scroll">
        <Running />
      </Card>
      <Card title="By shape" class="scroll" action={controls}>
        <ErrorMessage error={error} />
        {value && <Shapes rows={value} order={order} />}
        {value?.length === MAX_SHOWN && <p class="muted">Only the first {MAX_SHOWN} are shown.</p>}
      </Card>
    </div>
  );
}
