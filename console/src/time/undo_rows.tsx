// The first rows that an undo would change.
import { plural } from '../format';
import { FieldList } from '../components/document';
import type { FieldSample, UndoJob } from '../reql/rows';
import { openDocument } from '../state/open_document';

const open = (table: string, key: unknown): void => {
  const [db = '', ...name] = table.split('.');
  openDocument({ db, table: name.join('.'), key });
};

/** hasTable: also names the table. */
export function RowLink({ table, value, hasTable }: { table: string; value: unknown; hasTable?: boolean }) {
  return (
    <button class="link mono" title={table} onClick={() => open(table, value)}>
      {hasTable && `${table} `}
      {JSON.stringify(value)}
    </button>
  );
}

/** Groups values by row, in their original order. */
function byRow(returned: FieldSample[]): FieldSample[][] {
  const rows = new Map<string, FieldSample[]>();
  for (const one of returned) {
    const name = JSON.stringify([one.table, one.key]);
    rows.set(name, [...(rows.get(name) ?? []), one]);
  }
  return [...rows.values()];
}

export function SampleRows({ plan }: { plan: UndoJob }) {
  const rows = byRow(plan.returned),
    total = plan.changed + plan.inserted + plan.deleted;
  return total === 0 ? null : (
    <section class="card">
      <header>
        <h2>Sample rows</h2>
        <span class="muted">current values are struck out</span>
      </header>
      <ul class="list returned">
        {rows.map(([first, ...more]) => (
          <li key={JSON.stringify([first!.table, first!.key])}>
            <RowLink
              table={first!.table}
              value={first!.key}
              hasTable={
                Object.keys(plan.changed_tables).length > 1 || plan.returned.some(one => one.table !== first!.table)
              }
            />
            <div class="grow">
              <FieldList
                changes={[first!, ...more].map(one => ({
                  path: [one.field || 'the whole row'],
                  old: one.now,
                  new: one.then,
                }))}
              />
            </div>
          </li>
        ))}
        {total > rows.length && <li class="muted">and {plural(total - rows.length, 'more row', 'more rows')}</li>}
      </ul>
    </section>
  );
}
