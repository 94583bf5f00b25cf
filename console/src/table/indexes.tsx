// The Indexes tab of a table: list, build progress, create and drop.
import { useEffect, useRef, useState } from 'preact/hooks';
import { ErrorMessage } from '../components/message';
import type { FunctionField } from '../explore/code';
import { Choice, Dialog, Empty, Field, Meter, Pill } from '../components/controls';
import { Icon } from '../components/icons';
import { lazy } from '../components/lazy';
import { type Term, r } from '../reql/terms';
import { useQuery } from '../state/query';
import { viewedTime } from '../state/route';
import { type IndexStatus, definitionOf, loadIndexes } from './index_status';

interface Draft {
  name: string;
  by: 'field' | 'function';
  field: string;
  multi: boolean;
  geo: boolean;
  unique: boolean;
}

const Code = lazy(() => import('../explore/code'));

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
  const [draft, setDraft] = useState<Draft>();
  const written = useRef<FunctionField>(null);
  const [target, setTarget] = useState<string>();
  const [toggled, setToggled] = useState<IndexStatus>();
  return (
    <>
      <div class="row apart">
        <p class="muted">An index finds and sorts documents by a field, or by the result of a function.</p>
        {canChange && (
          <button
            class="button"
            onClick={() => setDraft({ name: '', by: 'field', field: '', multi: false, geo: false, unique: false })}
          >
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
                      <button class="button plain danger" onClick={() => setTarget(one.index)}>
                        Drop
                      </button>
                    )}
                  </td>
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
      {draft && (
        <Dialog
          title={`New index on ${table}`}
          action="Create"
          isReady={draft.name !== ''}
          onClose={() => setDraft(undefined)}
          onAction={async writer => {
            const fields = (draft.field || draft.name).split('.');
            const definition =
              draft.by === 'function'
                ? [await written.current!.read()]
                : fields.length === 1 && fields[0] === draft.name
                  ? []
                  : [(row: Term) => fields.reduce((part, name) => part(name), row)];
            const options = { multi: draft.multi, geo: draft.geo, ...(draft.unique && { unique: true }) };
            await writer.write(source.indexCreate(draft.name, ...definition, options));
          }}
        >
          <Field label="Name">
            <input
              autoFocus
              required
              value={draft.name}
              onInput={event => setDraft({ ...draft, name: event.currentTarget.value })}
            />
          </Field>
          <Choice
            label="Indexed value"
            value={draft.by}
            onChange={by => setDraft({ ...draft, by })}
            options={[
              ['field', 'A field'],
              ['function', 'A function'],
            ]}
          />
          {draft.by === 'field' ? (
            <Field
              label="Field"
              hint="Write a.b for the field b of the object a. Leave empty to use the name of the index."
            >
              <input
                value={draft.field}
                placeholder={draft.name}
                onInput={event => setDraft({ ...draft, field: event.currentTarget.value })}
              />
            </Field>
          ) : (
            <Code label="Function of the index" text="row => [row('name'), row('age')]" field={written} />
          )}
          <label class="check">
            <input
              type="checkbox"
              checked={draft.multi}
              onChange={event => setDraft({ ...draft, multi: event.currentTarget.checked })}
            />
            Multi: index each element of an array
          </label>
          <label class="check">
            <input
              type="checkbox"
              checked={draft.geo}
              onChange={event => setDraft({ ...draft, geo: event.currentTarget.checked })}
            />
            Geospatial: index geometry
          </label>
          <label class="check">
            <input
              type="checkbox"
              name="unique"
              checked={draft.unique}
              onChange={event => setDraft({ ...draft, unique: event.currentTarget.checked })}
            />
            Unique: refuse a value that another document has
          </label>
        </Dialog>
      )}
      {toggled && (
        <Dialog
          title={toggled.unique ? `Allow duplicates in ${toggled.index}?` : `Make ${toggled.index} unique?`}
          action={toggled.unique ? 'Allow' : 'Make unique'}
          onClose={() => setToggled(undefined)}
          onAction={async writer => {
            const changes = (config: Term) => {
              const names = config('unique_indexes').default([]);
              return {
                unique_indexes: toggled.unique ? names.setDifference([toggled.index]) : names.setInsert(toggled.index),
              };
            };
            await writer.write(source.config().update(changes));
          }}
        >
          <p>
            {toggled.unique
              ? 'The index stays, and writes are no longer checked.'
              : 'All documents are checked first. This fails if two of them have the same value.'}
          </p>
        </Dialog>
      )}
      {target && (
        <Dialog
          title={`Drop the index ${target}?`}
          isDestructive
          action="Drop"
          onClose={() => setTarget(undefined)}
          onAction={async writer => {
            await writer.write(source.indexDrop(target));
          }}
        >
          <p>Queries that use it will fail. No documents are lost. If it is unique or expires rows, that ends.</p>
        </Dialog>
      )}
    </>
  );
}
