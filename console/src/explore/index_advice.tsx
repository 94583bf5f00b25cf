// Suggests an index after a slow table scan. The server analyzes the query, as it does for the slow-query log.
import { useState } from 'preact/hooks';
import { notify, notifyError } from '../components/controls';
import { send } from '../reql/connection';
import type { IndexSuggestion } from '../reql/rows';
import { type Raw, r } from '../reql/terms';
import type { DatabaseName } from '../state/catalog';
import { useQuery } from '../state/query';
import { viewedTime } from '../state/route';
import { fetchNow } from '../state/session';

const SLOW_MS = 100;

const literal = (value: Raw): string => (typeof value === 'object' ? '…' : JSON.stringify(value));

function lookupOf({ field, equals, low, high }: IndexSuggestion): string {
  const index = `index: ${JSON.stringify(field)}`;
  if (!low && !high) return `getAll(${literal(equals)}, {${index}})`;
  const options = [index, low?.is_closed === false && 'leftBound: "open"', high?.is_closed && 'rightBound: "closed"'];
  return `between(${low ? literal(low.value) : 'r.minval'}, ${high ? literal(high.value) : 'r.maxval'}, {${options.filter(Boolean).join(', ')}})`;
}

/** The query in the wire format if the server needed long for it, or else undefined. */
export function ifSlow(term: Raw, db: Raw, profile: unknown): string | undefined {
  const ms = ((profile ?? []) as { 'duration(ms)'?: number }[]).reduce(
    (sum, task) => sum + (task['duration(ms)'] ?? 0),
    0,
  );
  return ms >= SLOW_MS ? JSON.stringify([1, term, { db }]) : undefined;
}

export function IndexAdvice({
  query,
  databases,
  onCreated,
}: {
  query: string;
  databases: DatabaseName[];
  onCreated: () => void;
}) {
  const { value } = useQuery(
    async signal => {
      const response = await send('/ajax/reql/suggest-index', { method: 'POST', body: query, signal });
      return response.ok ? ((await response.json()) as IndexSuggestion | null) : null;
    },
    [query],
  );
  const [isBusy, setBusy] = useState(false);
  if (!value) return null;
  const { db, table, field } = value;
  const known = databases.find(one => one.name === db)?.tables.find(one => one.name === table);
  const hasIndex = known?.primaryKey === field || known?.indexes.includes(field);
  const source = `r.db(${JSON.stringify(db)}).table(${JSON.stringify(table)})`;
  const create = (): void => {
    setBusy(true);
    fetchNow(r.db(db).table(table).indexCreate(field))
      .then(() => {
        notify(`Building the index ${field}.`);
        onCreated();
      }, notifyError)
      .finally(() => setBusy(false));
  };
  return (
    <div class="note advice" role="note" aria-label="Index suggestion">
      <div class="grow stack tight">
        <p>
          This query scans {db}.{table}. {hasIndex ? 'The' : 'An'} index on <code>{field}</code> would avoid that:
        </p>
        <pre class="wraps">
          {hasIndex ? '' : `${source}.indexCreate(${JSON.stringify(field)})\n`}
          {source}.{lookupOf(value)}
        </pre>
      </div>
      {!hasIndex && viewedTime.value === null && (
        <button class="button" disabled={isBusy} onClick={create}>
          Create the index
        </button>
      )}
    </div>
  );
}
