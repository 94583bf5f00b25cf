// The Indexes tab of a table: list, build progress, create and drop.
import { useEffect, useRef, useState } from 'preact/hooks';
import type { FunctionField } from '../explore/code';
import { Choice, Dialog, Empty, Field, Meter, Pill, ErrorMessage } from '../components/controls';
import { Icon } from '../components/icons';
import { lazy } from '../components/lazy';
import { type Term, r } from '../reql/terms';
import { useQuery } from '../state/query';
import { viewedTime } from '../state/route';
import { fetchViewed, fetchNow } from '../state/session';

interface Draft {
  name: string;
  by: 'field' | 'function';
  field: string;
  multi: boolean;
  geo: boolean;
}
interface IndexStatus {
  index: string;
  ready: boolean;
  progress?: number;
  multi: boolean;
  geo: boolean;
  query: string;
  outdated: boolean;
}

const Code = lazy(() => import('../explore/code'));

/** Extracts the field or function from the server's description of an index. */
function definitionOf(query: string): string {
  const [, field] =
    /^indexCreate\('.*?', function\((\w+)\) \{ return \1\.getField\("([^"]+)"\); \}/.exec(query)?.slice(1) ?? [];
  return field ?? query.replace(/^indexCreate\('.*?', /, '').replace(/\)$/, '');
}

export function Indexes({
  db,
  table,
  canChange,
  onChanged,
}: {
  db: string;
  table: string;
  canChange: boolean;
  onChanged: () => void;
}) {
  const source = r.db(db).table(table);
  const isNow = viewedTime.value === null;
  const [isBuilding, setBuilding] = useState(false);
  const { value, error, reload } = useQuery(
    signal =>
      fetchViewed<IndexStatus[]>(
        source.indexStatus().map((one: Term) => one.without('function')),
        {},
        signal,
      ),
    [db, table, viewedTime.value],
    isNow ? (isBuilding ? 1 : 10) : 0,
  );
  useEffect(() => setBuilding(value?.some(one => !one.ready) ?? false), [value]);
  const [draft, setDraft] = useState<Draft>();
  const written = useRef<FunctionField>(null);
  const [target, setTarget] = useState<string>();
  const changed = (): void => {
    reload();
    onChanged();
  };
  return (
    <>
      <div class="row apart">
        <p class="muted">An index finds and sorts documents by a field, or by the result of a function.</p>
        {canChange && (
          <button
            class="button"
            onClick={() => setDraft({ name: '', by: 'field', field: '', multi: false, geo: false })}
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
          <table class="plain">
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
                    <strong>{one.index}</strong> {one.multi && <Pill>multi</Pill>} {one.geo && <Pill>geo</Pill>}
                  </td>
                  <td>
                    <code>{definitionOf(one.query)}</code>
                  </td>
                  <td style={{ minWidth: '120px' }}>
                    {one.ready ? (
                      <Pill tone="good">ready</Pill>
                    ) : (
                      <Meter label={`Progress of ${one.index}`} percent={100 * (one.progress ?? 0)} />
                    )}
                  </td>
                  <td class="right">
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
          onAction={async () => {
            const fields = (draft.field || draft.name).split('.');
            const definitionOf =
              draft.by === 'function'
                ? [await written.current!.read()]
                : fields.length === 1 && fields[0] === draft.name
                  ? []
                  : [(row: Term) => fields.reduce((part, name) => part(name), row)];
            await fetchNow(source.indexCreate(draft.name, ...definitionOf, { multi: draft.multi, geo: draft.geo }));
            setBuilding(true);
            changed();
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
        </Dialog>
      )}
      {target && (
        <Dialog
          title={`Drop the index ${target}?`}
          isDestructive
          action="Drop"
          onClose={() => setTarget(undefined)}
          onAction={async () => {
            await fetchNow(source.indexDrop(target));
            changed();
          }}
        >
          <p>Queries that use it will fail. No documents are lost.</p>
        </Dialog>
      )}
    </>
  );
}
