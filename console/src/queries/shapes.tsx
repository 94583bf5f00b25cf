// The statistics per query shape, with the index that each uses or lacks.
import { count, seconds } from '../format';
import { Pill } from '../components/controls';
import { CreateIndex, fieldsOf } from '../components/create_index';
import type { QueryStatsRow } from '../reql/rows';

const duration = (value: number): string => (value < 0.01 ? `${(value * 1000).toFixed(2)} ms` : seconds(value));

const COLUMNS = {
  calls: ['Calls', count],
  total_sec: ['Total', duration],
  mean_sec: ['Mean', duration],
  max_sec: ['Longest', duration],
  rows_read: ['Rows read', count],
  rows_returned: ['Returned', count],
  errors: ['Errors', count],
} as const;
export type Column = keyof typeof COLUMNS;

const NAMES = Object.keys(COLUMNS) as Column[];
export const SORT_ORDERS = NAMES.map(name => [name, COLUMNS[name][0]] as const);

export function Shapes({ rows, order }: { rows: QueryStatsRow[]; order: Column }) {
  if (!rows.length) return <p class="muted">No query has been recorded.</p>;
  return (
    <table class="plain stacks shapes">
      <thead>
        <tr>
          <th>Query</th>
          {NAMES.map(name => (
            <th key={name} class="right" aria-sort={name === order ? 'descending' : undefined}>
              {COLUMNS[name][0]}
              {name === order && ' ↓'}
            </th>
          ))}
        </tr>
      </thead>
      <tbody>
        {rows.map(row => (
          <tr key={row.id}>
            <td class="whole">
              <code class="query-text" title={row.query}>
                {row.query}
              </code>
              <div class="row wrap">
                <span class="muted">
                  {row.user}
                  {row.db && ` in ${row.db}`}
                </span>
                {row.index && <Pill tone="good">index {row.index}</Pill>}
              </div>
              {row.advice && (
                <div class="row wrap advice">
                  <span>
                    An index on <code>{fieldsOf(row.advice)}</code> would avoid the scan of {row.advice.db}.
                    {row.advice.table}.
                  </span>
                  <CreateIndex advice={row.advice} />
                </div>
              )}
            </td>
            {NAMES.map(name => (
              <td
                key={name}
                class={`right nowrap ${name === 'errors' && row.errors ? 'bad' : ''}`}
                data-label={COLUMNS[name][0]}
              >
                {COLUMNS[name][1](row[name])}
              </td>
            ))}
          </tr>
        ))}
      </tbody>
    </table>
  );
}
