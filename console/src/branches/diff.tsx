// What a branch has changed since its creation, or how another branch differs from it.
import { ErrorMessage } from '../components/message';
import { own } from './branch';
import { count, formatCompared, plural } from '../format';
import { Empty, Pill } from '../components/controls';
import { Changes } from '../components/document';
import type { BranchDiff as Diff, Renaming, SettingChange, TableChanges } from '../reql/rows';
import { branchUrl } from '../state/branch';
import { ON_REQUEST, useQuery } from '../state/query';
import { href, query, setParams } from '../state/route';
import { fetchNow } from '../state/session';

const WITH = 'with';
const FIELD_CHANGES = ['added', 'removed', 'changed'] as const;

const latest = ({ before, after }: Renaming): string => after ?? before!;

/** kept: the label of an object that exists on both sides. */
function Change({ of: { before, after }, kept }: { of: Renaming; kept?: string }) {
  if (before === null) return <Pill tone="good">created</Pill>;
  if (after === null) return <Pill tone="bad">dropped</Pill>;
  return <Pill>{kept ?? (before === after ? 'changed' : `renamed from ${before}`)}</Pill>;
}

function describeRows({ before, after, inserted, deleted, changed, rows_before, rows_after }: TableChanges): string {
  if (before === null || after === null) return plural(inserted + deleted, 'row');
  if (inserted + deleted + changed === 0) return 'No rows changed';
  const total = `${count(rows_before)} → ${plural(rows_after, 'row')}`;
  return `${count(inserted)} inserted, ${count(deleted)} deleted, ${count(changed)} changed (${total})`;
}

/** A schema is stored as JSON text. */
function parsed({ setting, before, after }: SettingChange): SettingChange {
  const parse = (value: unknown): unknown =>
    setting === 'schema' && typeof value === 'string' ? JSON.parse(value) : value;
  return { setting, before: parse(before), after: parse(after) };
}

function Schema({ table: { indexes, write_hook: hook, settings } }: { table: TableChanges }) {
  if (!indexes.length && !hook && !settings.length) return null;
  return (
    <ul class="list" aria-label="Schema">
      {indexes.map(index => (
        <li key={`${index.before} ${index.after}`}>
          <span>
            Index <strong>{latest(index)}</strong>
          </span>
          <Change of={index} />
          <code class="muted">{index.query}</code>
        </li>
      ))}
      {hook && (
        <li>
          Write hook
          <Change of={hook} kept="changed" />
          <code class="muted">{latest(hook)}</code>
        </li>
      )}
      {settings.map(parsed).map(({ setting, before, after }) => (
        <li key={setting}>
          <span>
            Setting <strong>{setting}</strong>
          </span>
          <code>
            {formatCompared(before, after)} → {formatCompared(after, before)}
          </code>
        </li>
      ))}
    </ul>
  );
}

function Fields({ table: { fields, other_field_changes: others } }: { table: TableChanges }) {
  if (!fields.length) return null;
  return (
    <section class="stack tight" aria-label="Fields">
      <h3>Fields, by number of rows</h3>
      <table class="plain">
        <thead>
          <tr>
            <th>Field</th>
            <th class="right">Added</th>
            <th class="right">Removed</th>
            <th class="right">Changed</th>
          </tr>
        </thead>
        <tbody>
          {fields.map(one => (
            <tr key={JSON.stringify(one.field)}>
              <td class="mono">{one.field.join('.')}</td>
              {FIELD_CHANGES.map(change => (
                <td key={change} class={one[change] ? 'right' : 'right muted'}>
                  {count(one[change])}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
      {others > 0 && <p class="muted">And {plural(others, 'change')} in other fields.</p>}
    </section>
  );
}

function Samples({ table: { samples } }: { table: TableChanges }) {
  if (!samples.length) return null;
  return (
    <section class="stack tight" aria-label="Sample rows">
      <h3>Sample rows</h3>
      <ul class="list">
        {samples.map(({ key, change, old_val: old, new_val: now }) => (
          <li key={JSON.stringify(key)}>
            <code>{JSON.stringify(key)}</code>
            <Pill tone={change === 'inserted' ? 'good' : change === 'deleted' ? 'bad' : ''}>{change}</Pill>
            <div class="values">
              {old || now ? <Changes old={old} now={now} limit={8} /> : <span class="muted">Too large to show</span>}
            </div>
          </li>
        ))}
      </ul>
    </section>
  );
}

function TableCard({ table }: { table: TableChanges }) {
  return (
    <section class="card stack" aria-label={latest(table)}>
      <div class="row wrap">
        <h2>{latest(table)}</h2>
        {table.before !== table.after && <Change of={table} />}
        <span class="muted">{describeRows(table)}</span>
      </div>
      <Schema table={table} />
      {(table.fields.length > 0 || table.samples.length > 0) && (
        <div class="parts">
          <Fields table={table} />
          <Samples table={table} />
        </div>
      )}
    </section>
  );
}

/** names: those of all branches. */
export function BranchDiff({ name, names }: { name: string; names: string[] }) {
  const other = query.value.get(WITH);
  const { value, error, isLoading, reload } = useQuery(
    signal => fetchNow<Diff>(own('branch_diffs').get([name, other]), {}, signal),
    [name, other],
    ON_REQUEST,
  );
  return (
    <div class="page branch-diff" aria-busy={isLoading}>
      <header class="row wrap apart">
        <h1>
          <a href={href(['branches'])}>Branches</a> / {name}
        </h1>
        <div class="row wrap">
          <select
            aria-label="Comparison"
            value={other ?? ''}
            onChange={event => setParams({ [WITH]: event.currentTarget.value || null })}
          >
            <option value="">Since its creation</option>
            {names
              .filter(one => one !== name)
              .map(one => (
                <option key={one} value={one}>
                  From {name} to {one}
                </option>
              ))}
          </select>
          <button class="button" disabled={isLoading} onClick={reload}>
            Refresh
          </button>
          <a class="button" href={branchUrl(name, 'data')}>
            Browse
          </a>
        </div>
      </header>
      <ErrorMessage error={error} />
      {isLoading && !value && <p class="muted">Comparing …</p>}
      {value && !error && (
        <>
          {!value.has_changes && (
            <Empty title="No difference">
              <p>The tables, indexes, write hooks and rows are the same.</p>
            </Empty>
          )}
          {value.has_changes && value.samples_withheld && (
            <p class="note" role="note">
              No rows are shown, because one branch may have values that were masked in the other.
            </p>
          )}
          {value.databases.map(database => (
            <section key={JSON.stringify(database)} class="card row wrap">
              <h2>Database {latest(database)}</h2>
              <Change of={database} />
            </section>
          ))}
          {value.tables.map(table => (
            <TableCard key={`${table.before} ${table.after}`} table={table} />
          ))}
        </>
      )}
    </div>
  );
}
