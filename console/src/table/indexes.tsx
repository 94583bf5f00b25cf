// The Indexes tab of a table: list, build progress, create and drop.
import { useEffect, useState } from 'preact/hooks';
import { ErrorMessage } from '../components/message';
import { Confirm, Empty, Meter, Pill } from '../components/controls';
import { Icon } from '../components/icons';
import { r } from '../reql/terms';
import { useQuery } from '../state/query';
import { viewedTime } from '../state/route';
import { NewIndex, ToggleUnique } from './index_dialogs';
import { type IndexStatus, definitionOf, loadIndexes } from './index_status';

export function Indexes({ db, table, canChange }: { db: string; table: string; canChange: boolean }) {
  const source = r.db(db).table(table);
  const isNow = viewedTime.value === null;
  const [isBuilding, setBuilding] = useState(false);
  const { value, error } = useQuery(
    signal => loadIndexes(db, table, signal),
    [db, table, viewedTime.value],
    isNow ? (isBuilding ? 1 : 10) : 0,
  );
  useEffect(() => setBuilding(value?.some(one => !one.ready) ?? false), [value]);
  const [isCreating, setCreating] = useState(false);
  const [toggled, setToggled] = useState<IndexStatus>();
  return (
    <>
      <div class="row apart">
        <p class="muted">An index finds and sorts documents by a field, or by the result of a function.</p>
        {canChange && (
          <button class="button" onClick={() => setCreating(true)}>
            <Icon name="plus" size={16} />
            Index
          </button>
        )}
      </div>
      <ErrorMessage error={error} />
      {value && !value.length && <Empty title="No secondary indexes" />}
      {value && value.length > 0 && (
        <div class="card scroll">
          <table class="plain stacks">
            <thead>
              <tr>
                <th>Name</th>
                <th>Indexed value</th>
                <th>State</th>
                <th>
                  <span class="sr-only">Actions</span>
                </th>
              </tr>
            </thead>
            <tbody>
              {value.map(one => (
                <tr key={one.index}>
                  <td>
                    <strong>{one.index}</strong> {one.multi && <Pill>multi</Pill>} {one.geo && <Pill>geo</Pill>}{' '}
                    {one.unique && <Pill>unique</Pill>}
                  </td>
                  <td class="whole">
                    <code class="wraps">{definitionOf(one)}</code>
                  </td>
                  <td style={{ minWidth: one.ready ? 0 : '120px' }}>
                    {one.ready ? (
                      <Pill tone="good">ready</Pill>
                    ) : (
                      <Meter label={`Progress of ${one.index}`} percent={100 * (one.progress ?? 0)} />
                    )}
                  </td>
                  <td class="right">
                    {canChange && !one.geo && (
                      <button class="button plain" name="unique" onClick={() => setToggled(one)}>
                        {one.unique ? 'Allow duplicates' : 'Make unique'}
                      </button>
                    )}
                    {canChange && (
                      <Confirm
                        title={`Drop the index ${one.index}?`}
                        action="Drop"
                        onAction={writer => writer.write(source.indexDrop(one.index))}
                      >
                        <p>
                          Queries that use it will fail. No documents are lost. If it is unique or expires rows, that
                          ends.
                        </p>
                      </Confirm>
                    )}
                  </td>
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
      {isCreating && <NewIndex db={db} table={table} onClose={() => setCreating(false)} />}
      {toggled && <ToggleUnique db={db} table={table} index={toggled} onClose={() => setToggled(undefined)} />}
    </>
  );
}
