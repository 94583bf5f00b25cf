// The Documents tab of a table: filter, grid and insert dialog.
import { useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks';
import { ErrorMessage } from '../components/message';
import { count, formatTime, plural } from '../format';
import { Empty } from '../components/controls';
import { useForm } from '../components/form';
import { Drawer } from '../components/drawer';
import { ExportDialog } from '../components/export';
import { type Editing, Grid } from '../components/grid';
import { Icon } from '../components/icons';
import { type Term, r } from '../reql/terms';
import { type Row, distinctBy, fitsLine } from '../state/documents';
import { endedJobs } from '../state/jobs';
import { useQuery } from '../state/query';
import { viewedTime, setParams, query } from '../state/route';
import { may } from '../state/permissions';
import type { TableName } from '../state/catalog';
import { isLeaderless } from '../state/session';
import { useStream } from '../state/stream';
import { CellEditor } from './cell';
import { ConditionRows } from './conditions';
import { InsertDialog } from './insert';
import { definitionOf, loadIndexes } from './index_status';
import { type Conditions, filtered, isInIndexOrder, parseConditions, sorted } from './filter';

const SAMPLE = 100; // rows sampled for field names

const SORTED_ROWS = 1000; // by which a sorted list grows; the server holds only those that are requested
const MAX_SORTED_EXPORT = 100_000; // the server's array limit, since it holds all rows of an export
const ANY_TABLE_SIZE = { array_limit: Number.MAX_SAFE_INTEGER }; // the limit also counts the rows that a sort drops

const TYPING_MS = 300; // the pause after which a filter is applied

/** The text of a parameter of the URL, which gets it when the typing pauses. */
function useTypedParam(name: string) {
  const applied = query.value.get(name) ?? '';
  const [text, setText] = useState(applied);
  // A layout effect cancels the previous timer at once. One that fired after the next edit would overwrite that edit.
  useLayoutEffect(() => {
    if (text === applied) return undefined;
    const timer = setTimeout(() => setParams({ [name]: text || null }), TYPING_MS);
    return () => clearTimeout(timer);
  }, [text]);
  useLayoutEffect(() => setText(applied), [applied]); // for example, after Back
  return [text, setText] as const;
}

function conditionsIn(text: string | undefined): Conditions | undefined {
  try {
    return parseConditions(text);
  } catch {
    return undefined;
  }
}

/** Parses the document key in the URL. */
function keyIn(text: string | undefined): { key: unknown } | undefined {
  try {
    return text === undefined ? undefined : { key: JSON.parse(text) as unknown };
  } catch {
    return undefined; // malformed URL
  }
}

export function Documents({
  db,
  table,
  known,
  primaryKey,
}: {
  db: string;
  table: string;
  known: TableName;
  primaryKey: string;
}) {
  const fields = useRef(new Set<string>()).current;
  const {
    field,
    index,
    value: requested = '',
    sort: column = field,
    order,
    doc,
    where,
  } = Object.fromEntries(query.value);
  const by = field === undefined ? { by: index ?? primaryKey, isIndex: true } : { by: field, isIndex: false };
  const isDown = order === 'down';
  const [value, setValue] = useTypedParam('value');
  const opened = keyIn(doc);
  const [isInserting, setInserting] = useState(false);
  const form = useForm();
  const mayWrite = viewedTime.value === null && may('write', db, table);
  const [round, setRound] = useState(0);
  const [editedWhere, setEditedWhere] = useTypedParam('where');
  const conditions = conditionsIn(editedWhere || undefined) ?? parseConditions(undefined);
  const setConditions = (next: Conditions): void => setEditedWhere(next.list.length ? JSON.stringify(next) : '');
  const source = r.db(db).table(table);
  const hasOrder = !by.isIndex || isInIndexOrder(requested);
  const isByKey = column === primaryKey && hasOrder && (!by.isIndex || by.by === primaryKey);
  const sort = isByKey ? undefined : column;
  const filter = { ...by, text: requested, sort, isDown, conditions: conditionsIn(where) };
  const listKey = JSON.stringify([db, table, filter]);
  const [grown, setGrown] = useState({ listKey, limit: SORTED_ROWS });
  const limit = grown.listKey === listKey ? grown.limit : SORTED_ROWS;
  const selection = (): Term => {
    if (!filter.conditions) throw new Error('The conditions in this URL are malformed.');
    return filtered(source, primaryKey, { ...filter, conditions: filter.conditions });
  };
  const {
    rows: read,
    readMs,
    isStale,
    error,
    isLoading,
    put,
    ...stream
  } = useStream(
    () => (sort === undefined ? selection() : sorted(selection(), primaryKey, filter).limit(limit)),
    JSON.stringify([listKey, limit, viewedTime.value, isLeaderless.value, round, endedJobs.value]),
    sort === undefined ? {} : ANY_TABLE_SIZE,
  );
  const rows = useMemo(() => distinctBy(primaryKey, read), [read]);
  const isAtLimit = sort !== undefined && stream.isOver && (isStale || read.length === limit);
  const isOver = stream.isOver && !isAtLimit;
  const more = isAtLimit && !isStale ? () => setGrown({ listKey, limit: limit + SORTED_ROWS }) : stream.more;
  const exportsInOrder = sort === undefined || (isOver ? rows.length : (known.rows ?? Infinity)) <= MAX_SORTED_EXPORT;
  for (const row of rows.slice(0, SAMPLE)) for (const name of Object.keys(row as Row)) fields.add(name);

  const statuses = useQuery(signal => loadIndexes(db, table, signal), [db, table, known.indexes, viewedTime.value]);
  const indexes = [
    primaryKey,
    ...known.indexes.filter(name => !statuses.value?.some(one => one.index === name && one.geo)),
  ];
  /** An index omits the documents that have no value for it. */
  const inIndex = by.isIndex && by.by !== primaryKey && requested === '' ? ` in the index ${by.by}` : '';
  const definitions = new Map(statuses.value?.map(one => [one.index, definitionOf(one)]));
  /** Whether an index has exactly the values of the field of the same name. */
  const coversField = (name: string): boolean => name === primaryKey || definitions.get(name) === name;
  const labelOf = (name: string): string =>
    coversField(name) || !definitions.has(name) ? name : `${name}: ${definitions.get(name)}`;
  const sortedBy = column ?? (hasOrder && coversField(by.by) ? by.by : undefined);
  const [isDownloading, setDownloading] = useState(false);
  const changed = (): void => setRound(old => old + 1);
  const keyOf = (row: unknown): unknown => (row as Row)[primaryKey];
  const isSame = (one: unknown, other: unknown): boolean => JSON.stringify(one) === JSON.stringify(other);
  const editing: Editing = {
    canEdit: (row, name) => !isStale && name !== primaryKey && fitsLine((row as Row)[name]),
    editor: (row, name, close) => (
      <CellEditor
        docRef={{ db, table, key: keyOf(row) }}
        name={name}
        value={(row as Row)[name]}
        column={() => rows.map(one => (one as Row)[name])}
        onClose={close}
        onSaved={saved => put(saved, one => isSame(keyOf(one), keyOf(saved)))}
      />
    ),
  };
  return (
    <>
      <div class="row wrap">
        <select
          aria-label="Look in"
          class="look-in"
          value={`${by.isIndex ? 'index' : 'field'}:${by.by}`}
          onChange={event => {
            const [kind, ...name] = event.currentTarget.value.split(':');
            setParams({ field: null, index: null, sort: null, [kind!]: name.join(':') });
          }}
        >
          <optgroup label="Indexes">
            {indexes.map(name => (
              <option key={name} value={`index:${name}`}>
                {labelOf(name)}
              </option>
            ))}
          </optgroup>
          <optgroup label="Other fields (reads the whole table)">
            {[...new Set([...fields, ...(by.isIndex ? [] : [by.by])])]
              .filter(name => !coversField(name) || name === field)
              .map(name => (
                <option key={name} value={`field:${name}`}>
                  {name}
                </option>
              ))}
          </optgroup>
        </select>
        <input
          type="search"
          aria-label={`Value of ${by.by}`}
          placeholder={by.isIndex ? 'value, "text" or from..to' : 'part of a value, or from..to'}
          value={value}
          onInput={event => setValue(event.currentTarget.value)}
        />
        <button
          class="button"
          onClick={() => setParams({ order: isDown ? null : 'down' })}
          disabled={column === undefined && !hasOrder}
          title={`Sorted by ${column ?? by.by}`}
          aria-label={isDown ? 'Descending' : 'Ascending'}
        >
          {isDown ? '↓' : '↑'}
          {column !== undefined && column !== by.by && ` ${column}`}
        </button>
        <button
          class="button"
          onClick={() =>
            setConditions({ ...conditions, list: [...conditions.list, { field: '', operator: 'eq', text: '' }] })
          }
        >
          <Icon name="plus" size={16} />
          Condition
        </button>
        <span class="muted" role="status">
          {error && !rows.length
            ? ''
            : isLoading
              ? 'Reading …'
              : isOver
                ? plural(rows.length, 'document') + inIndex
                : requested === '' && !where && !inIndex && known.rows
                  ? `${count(rows.length)} read of ${count(known.rows)}`
                  : `the first ${count(rows.length)}`}
        </span>
        <div class="row wrap actions">
          {readMs && (!error || rows.length > 0) && viewedTime.value === null && (
            <span class="muted">as of {formatTime(readMs, true)}</span>
          )}
          <button class="button" onClick={changed}>
            Reload
          </button>
          <button class="button" disabled={error !== undefined || !form.isValid} onClick={() => setDownloading(true)}>
            <Icon name="down" size={16} />
            Export
          </button>
          {mayWrite && (
            <button class="button" onClick={() => setInserting(true)}>
              <Icon name="plus" size={16} />
              Document
            </button>
          )}
        </div>
      </div>
      <div class="contents" {...form.props}>
        <ConditionRows value={conditions} fields={[...fields]} onChange={setConditions} />
      </div>
      <ErrorMessage error={error} />
      {isOver && !rows.length && !error ? (
        <Empty title={requested || where ? 'No matching documents' : 'No documents'}>
          {requested && by.isIndex && !coversField(by.by) && definitions.has(by.by) && (
            <>
              <p>
                The index {by.by} has the values of <code>{definitions.get(by.by)}</code>.
              </p>
              {fields.has(by.by) && (
                <button class="button" onClick={() => setParams({ index: null, field: by.by })}>
                  Search the field {by.by}
                </button>
              )}
            </>
          )}
        </Empty>
      ) : (
        <Grid
          label={`Documents of ${table}`}
          rows={rows}
          primaryKey={primaryKey}
          isStale={isStale || error !== undefined}
          onEnd={more}
          sorting={{
            column: sortedBy,
            isDown,
            onSort: name => setParams({ sort: name, order: name === sortedBy && !isDown ? 'down' : null }),
          }}
          editing={mayWrite ? editing : undefined}
          onOpen={row => setParams({ doc: JSON.stringify(keyOf(row)) })}
        />
      )}
      {isDownloading && (
        <ExportDialog
          name={`${db}.${table}`}
          primaryKey={primaryKey}
          rows={() => (exportsInOrder ? sorted(selection(), primaryKey, filter) : selection())}
          onClose={() => setDownloading(false)}
        >
          <p>
            Downloads all {requested || where ? 'matching ' : ''}documents of {db}.{table}
            {inIndex}
            {exportsInOrder ? '' : ', unsorted'}.
          </p>
        </ExportDialog>
      )}
      {opened && (
        <Drawer docRef={{ db, table, key: opened.key }} onClose={() => setParams({ doc: null })} onChanged={changed} />
      )}
      {isInserting && (
        <InsertDialog
          name={table}
          table={source}
          primaryKey={primaryKey}
          onClose={() => setInserting(false)}
          onInserted={changed}
        />
      )}
    </>
  );
}
