// Edits documents field by field, so that an application can keep writing their other fields.
import { isTime, isoOf } from '../format';
import { type Term, r } from '../reql/terms';
import { parseDocument, parseTime } from './document_text';
import type { Writer } from './actions';
import { fetchNow } from './session';

export interface DocumentRef {
  db: string;
  table: string;
  key: unknown;
}
export type Row = Record<string, unknown>;

/** The document was changed concurrently. now: its current value, or null if it was deleted. */
export class ConcurrentChange extends Error {
  constructor(readonly now: Row | null) {
    super(now ? 'This document was changed by someone else.' : 'This document was deleted by someone else.');
  }
}

const CHANGED = 'The document was changed concurrently.';

export const termOf = ({ db, table, key }: DocumentRef): Term => r.db(db).table(table).get(key);

export interface FieldChange {
  path: string[];
  /** undefined stands for a missing field. */
  old: unknown;
  new: unknown;
}

const own = (row: Row, name: string): unknown => (Object.hasOwn(row, name) ? row[name] : undefined);

/** The fields in which two documents differ. Nested objects are compared field by field. */
export function fieldChanges(old: unknown, now: unknown, path: string[] = []): FieldChange[] {
  if (!isRow(old) || !isRow(now)) return JSON.stringify(old) === JSON.stringify(now) ? [] : [{ path, old, new: now }];
  return [...new Set([...Object.keys(old), ...Object.keys(now)])].flatMap(name =>
    fieldChanges(own(old, name), own(now, name), [...path, name]),
  );
}

/** The argument of `merge` that makes the changes. */
function patchOf(changes: FieldChange[], depth = 0): unknown {
  const [{ path, new: value }] = changes as [FieldChange];
  if (path.length === depth) return value === undefined ? r.literal() : r.literal(value);
  const byName = Map.groupBy(changes, change => change.path[depth]!);
  return Object.fromEntries([...byName].map(([name, inner]) => [name, patchOf(inner, depth + 1)]));
}

/** Whether a field still has its old value. */
function isUnchanged(row: Term, { path, old }: FieldChange): Term {
  const name = path.at(-1)!,
    parent = path.slice(0, -1).reduce((outer, inner) => outer(inner).default(null), row);
  return r.branch(parent.typeOf().eq('OBJECT'), parent.pluck(name).eq(old === undefined ? {} : { [name]: old }), false);
}

export interface Saved {
  row: Row | null;
  /** Reverses the write unless its fields have changed again, and returns the document. */
  undo: (writer: Writer) => Promise<Row | null>;
}

/**
 * Writes the fields in which `next` differs from `seen`, and keeps the others as they are by then. null stands for a
 * missing document. Throws ConcurrentChange if the document was created or deleted meanwhile or, unless it
 * `overwrites`, if one of those fields has changed.
 */
export async function saveDocument(
  writer: Writer,
  docRef: DocumentRef,
  seen: Row | null,
  next: Row | null,
  { overwrites = false } = {},
): Promise<Saved> {
  const changes = seen && next ? fieldChanges(seen, next) : [];
  const isAsSeen = (row: Term): Term =>
    seen === null ? row.eq(null) : row.ne(null).and(...(overwrites ? [] : changes).map(one => isUnchanged(row, one)));
  const changed = (row: Term): unknown => (!seen || !next ? next : changes.length ? row.merge(patchOf(changes)) : row);
  const write = termOf(docRef).replace((row: Term) => r.branch(isAsSeen(row), changed(row), r.error(CHANGED)), {
    returnChanges: true,
  });
  const response = await writer
    .write<{ changes: { old_val: Row | null; new_val: Row | null }[] }>(write)
    .catch(async (error: Error) => {
      throw error.message === CHANGED ? new ConcurrentChange(await fetchNow<Row | null>(termOf(docRef))) : error;
    });
  const [written] = response.changes;
  if (written === undefined)
    throw new Error(
      'Nothing was changed: the stored value is equal. Times that differ only in their offset are equal.',
    );
  const { old_val: old, new_val: row } = written;
  return { row, undo: async later => (await saveDocument(later, docRef, row, old)).row };
}

/** The text for editing a value in a cell: strings as they are, times as ISO 8601, and everything else as JSON. */
export function toCellText(value: unknown): string {
  if (value === undefined) return '';
  if (typeof value === 'string') return value;
  return isTime(value) ? isoOf(value) : JSON.stringify(value);
}

/** The type of a value, in words. */
export const kindOf = (value: unknown): string =>
  isTime(value)
    ? 'a time'
    : value === null
      ? 'null'
      : Array.isArray(value)
        ? 'an array'
        : typeof value === 'object'
          ? 'an object'
          : `a ${typeof value}`;

/** Parses the text of a cell. It keeps the type of its old value or, if it had none, takes that of the other values in
 *  its column. Throws on invalid input. */
export function valueOf(text: string, old: unknown, column: unknown[]): unknown {
  if (typeof old === 'string') return text;
  if (text.trim() === '' && !isTime(old)) return undefined;
  const kinds = new Set(((old ?? null) === null ? column : [old]).filter(one => (one ?? null) !== null).map(kindOf));
  const kind = kinds.size === 1 ? [...kinds][0] : undefined;
  if (kind === 'a string') return text;
  const time = kinds.has('a time') ? parseTime(text.trim()) : undefined;
  if (time !== undefined) return time;
  if (kind === 'a time') throw new Error('Write a time as 2026-03-01T12:00:00Z.');
  try {
    return parseDocument(text);
  } catch (error) {
    if (error instanceof RangeError) throw error;
    if (kind === undefined) return text;
    throw new Error('Write JSON: a number, true, false or null, or a string in "quotes".');
  }
}

/** Whether a value can be edited in a single-line input. */
export const fitsLine = (value: unknown): boolean =>
  typeof value !== 'object' || value === null || isTime(value)
    ? String(value).length <= 400 && !/[\r\n]/.test(String(value))
    : false;

export const isRow = (value: unknown): value is Row =>
  value !== null && typeof value === 'object' && !Array.isArray(value) && !('$reql_type$' in value);

/** A copy of the row with the value at a path replaced; undefined removes it. Throws if a parent is no object. */
export function withField(row: Row, [name = '', ...rest]: string[], value: unknown): Row {
  const parent = Object.hasOwn(row, name) ? row[name] : {};
  if (rest.length && !isRow(parent))
    throw new Error(
      `\`${name}\` is no longer an object, so it cannot get the field \`${rest.join('.')}\`. Revert \`${name}\` first.`,
    );
  const inner = rest.length ? withField(parent as Row, rest, value) : value;
  const { [name]: _, ...others } = row;
  return inner === undefined ? others : { ...row, [name]: inner };
}

/** Keeps the first of the rows with one key. A multi index returns a document once for each of its elements. */
export function distinctBy(primaryKey: string, rows: unknown[]): unknown[] {
  const seen = new Set<string>();
  return rows.filter(row => seen.size < seen.add(JSON.stringify((row as Row)[primaryKey])).size);
}
