// Suggests an index after a slow table scan. The server analyzes the query, as it does for the slow-query log.
import { CreateIndex } from '../components/create_index';
import { send } from '../reql/http';
import type { IndexSuggestion, ProfileTask } from '../reql/rows';
import type { Raw } from '../reql/terms';
import { primaryKeyOf } from '../state/catalog';
import { useQuery } from '../state/query';
import { viewedTime } from '../state/route';
import { definitionOf, loadIndexes } from '../table/index_status';

const SLOW_MS = 100;

/** The query in the wire format if the server needed long for it, or else undefined. */
export function ifSlow(term: Raw, db: Raw, profile: unknown): string | undefined {
  const ms = ((profile ?? []) as ProfileTask[]).reduce((sum, task) => sum + task['duration(ms)'], 0);
  return ms >= SLOW_MS ? JSON.stringify([1, term, { db }]) : undefined;
}

/** Returns null if no index would help, or if it exists: `filter` then uses it. */
async function adviceFor(query: string, signal: AbortSignal) {
  const response = await send('/ajax/reql/suggest-index', { method: 'POST', body: query, signal });
  const found = response.ok ? ((await response.json()) as IndexSuggestion | null) : null;
  if (found === null) return null;
  const { db, table, path } = found;
  const [indexes, primaryKey] = await Promise.all([loadIndexes(db, table, signal), primaryKeyOf(db, table, signal)]);
  const field = path.join('.');
  if (field === primaryKey || indexes.some(one => !one.multi && definitionOf(one) === field)) return null;
  const taken = new Set([primaryKey, ...indexes.map(one => one.index)]);
  let index = path.join('_');
  for (let number = 2; taken.has(index); number += 1) index = `${path.join('_')}_${number}`;
  return { db, table, index, field: path };
}

export function IndexAdvice({ query }: { query: string }) {
  const { value: advice } = useQuery(signal => adviceFor(query, signal), [query]);
  if (!advice) return null;
  const [db, table, index, ...path] = [advice.db, advice.table, advice.index, ...advice.field].map(name =>
    JSON.stringify(name),
  );
  const definition = path.join() === index ? '' : `, r.row(${path.join(')(')})`;
  return (
    <div class="note advice" role="note" aria-label="Index suggestion">
      <div class="grow stack tight">
        <p>
          This query scans {advice.db}.{advice.table}. It can use an index on <code>{advice.field.join('.')}</code>{' '}
          instead:
        </p>
        <pre class="wraps">{`r.db(${db}).table(${table}).indexCreate(${index}${definition})`}</pre>
      </div>
      {viewedTime.value === null && <CreateIndex advice={advice} />}
    </div>
  );
}
