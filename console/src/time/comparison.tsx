// The differences between two points in time, by table, row and field.
import { useEffect, useState } from 'preact/hooks';
import { ErrorMessage } from '../components/message';
import { Uncovered } from '../components/selectors';
import { count, plural, formatTime } from '../format';
import { Pill } from '../components/controls';
import { Changes } from '../components/document';
import { Drawer } from '../components/drawer';
import { Gaps } from '../components/gaps';
import { iso } from '../components/strip';
import { SearchProgress, search } from '../components/log_search';
import type { DiffReport, TableReport } from '../reql/rows';
import { ON_REQUEST, useQuery } from '../state/query';
import { closeDocument, openDocument, opened } from '../state/open_document';
import { hrefNow } from '../state/route';
import { paramsOf, whereOf } from '../state/selectors';
import { shippedIndex } from '../state/server';

const QUICK_MS = 2000;
const ROWS = 50;

/** Leaves out the conditions for other tables. */
function whereIn(table: string, text: string | undefined): { where?: string[] } {
  const where = whereOf(text).where?.filter(one => (/^([\w-]+\.[\w-]+):.*=/s.exec(one)?.[1] ?? table) === table);
  return where ? { where } : {};
}

function Rows({ diff, table, where }: { diff: DiffReport; table: TableReport; where: string | undefined }) {
  const [page, setPage] = useState(0);
  const name = table.after ?? table.before!;
  const key = [
    `index:${diff.from.log_index}`,
    `index:${diff.to.log_index}`,
    { tables: [name], rows: true, skip: page * ROWS, limit: ROWS, ...whereIn(name, where) },
  ];
  const { value, error, isLoading } = useQuery(
    signal => search<DiffReport>('differences', key, signal),
    key,
    ON_REQUEST,
  );
  const found = value?.tables[0];
  const total = table.inserted + table.deleted + table.changed;
  const [db = '', tableName = ''] = name.split('.');
  if (table.after === null)
    return (
      <p class="muted">
        The table was dropped in between. <a href={hrefNow(['data'])}>Undrop it</a> to see its{' '}
        {plural(table.deleted, 'row')}.
      </p>
    );
  return (
    <>
      <ErrorMessage error={error} />
      <ul class="list compared" aria-busy={isLoading}>
        {found?.keys.map(one => (
          <li key={JSON.stringify(one.key)}>
            <button class="link mono" onClick={() => openDocument({ db, table: tableName, key: one.key })}>
              {JSON.stringify(one.key)}
            </button>
            <Pill tone={one.change === 'inserted' ? 'good' : ''}>{one.change}</Pill>
            <div class="grow">
              <Changes old={one.old_val} now={one.new_val} limit={8} />
            </div>
          </li>
        ))}
      </ul>
      {!found && isLoading && <p class="muted">Reading the rows …</p>}
      {total > ROWS && (
        <div class="row">
          <button class="button" disabled={page === 0} onClick={() => setPage(page - 1)}>
            Previous
          </button>
          <span class="muted">
            {count(page * ROWS + 1)} to {count(Math.min((page + 1) * ROWS, total))} of {count(total)}
          </span>
          <button class="button" disabled={(page + 1) * ROWS >= total} onClick={() => setPage(page + 1)}>
            Next
          </button>
        </div>
      )}
    </>
  );
}

export function Comparison({ from, to }: { from: number; to: number | null }) {
  const { where } = paramsOf('where');
  const ends = [iso(from), to === null ? 'latest' : iso(to)];
  const { value, error, isLoading, reload } = useQuery(
    async signal => {
      const began = Date.now();
      const report = await search<DiffReport>('differences', [...ends, { limit: 0, ...whereOf(where) }], signal);
      return { ...report, loadedMs: began, isQuick: Date.now() - began < QUICK_MS };
    },
    [ends, where],
    ON_REQUEST,
  );
  // A quick comparison with the present is reloaded when more of the log has been archived.
  const hasMore = to === null && value !== undefined && shippedIndex.value > value.to.log_index;
  useEffect(() => {
    if (hasMore && value.isQuick && !isLoading && !error) reload();
  }, [hasMore, shippedIndex.value, value?.to.log_index]);
  const [open, setOpen] = useState<string>();
  return (
    <section class="card" aria-busy={isLoading}>
      <header class="row wrap">
        <h2>What changed</h2>
        <span class="muted grow">
          {formatTime(from, true)} to {to === null && !value ? 'now' : formatTime(to ?? value!.loadedMs, true)}
        </span>
        {(error || to === null) && (
          <button class="button" disabled={isLoading} onClick={reload}>
            Refresh
          </button>
        )}
      </header>
      <ErrorMessage error={error} />
      {isLoading && !value && <p class="muted">Comparing …</p>}
      <SearchProgress table="differences" />
      <Gaps gaps={value?.not_in_step} />
      <Uncovered tables={value?.uncovered} />
      {value && !value.tables.length && <p>No {where ? 'selected row' : 'table'} differs between these two times.</p>}
      {value && value.tables.length > 0 && (
        <div class="scroll">
          <table class="plain stacks">
            <thead>
              <tr>
                <th>Table</th>
                <th class="right">Inserted</th>
                <th class="right">Changed</th>
                <th class="right">Deleted</th>
              </tr>
            </thead>
            <tbody>
              {value.tables.map(table => {
                const name = table.after ?? table.before!,
                  isOpen = open === name;
                return [
                  <tr key={name}>
                    <td class="whole">
                      <button class="link" aria-expanded={isOpen} onClick={() => setOpen(isOpen ? undefined : name)}>
                        {isOpen ? '▾' : '▸'} {name}
                      </button>{' '}
                      {!table.before && <Pill tone="good">new table</Pill>}
                      {!table.after && <Pill>dropped</Pill>}
                      {table.before && table.after && table.before !== table.after && <Pill>was {table.before}</Pill>}
                    </td>
                    <td class="right" data-label="Inserted">
                      {count(table.inserted)}
                    </td>
                    <td class="right" data-label="Changed">
                      {count(table.changed)}
                    </td>
                    <td class="right" data-label="Deleted">
                      {count(table.deleted)}
                    </td>
                  </tr>,
                  isOpen && (
                    <tr key={`${name} rows`}>
                      <td colSpan={4} class="whole">
                        <Rows key={where} diff={value} table={table} where={where} />
                      </td>
                    </tr>
                  ),
                ];
              })}
            </tbody>
          </table>
        </div>
      )}
      {opened.value && <Drawer docRef={opened.value} onClose={closeDocument} />}
    </section>
  );
}
