// Edits documents with optimistic concurrency control: nothing is written if the stored value differs from the one
// shown.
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

async function change(
  writer: Writer,
  docRef: DocumentRef,
  isSeen: (row: Term) => Term,
  next: (row: Term) => unknown,
): Promise<Row> {
  const document = termOf(docRef);
  try {
    const response = await writer.write<{ changes: { new_val: Row }[] }>(
      document.replace((row: Term) => r.branch(isSeen(row), next(row), r.error(CHANGED)), { returnChanges: 'always' }),
    );
    return response.changes[0]!.new_val;
  } catch (error) {
    if ((error as Error).message !== CHANGED) throw error;
    throw new ConcurrentChange(await fetchNow<Row | null>(document));
  }
}

/** Replaces the document if it still equals `seen`. null stands for a missing document. */
export const replaceIfUnchanged = (
  writer: Writer,
  docRef: DocumentRef,
  seen: Row | null,
  next: Row | null,
): Promise<Row> =>
  change(
    writer,
    docRef,
    row => row.eq(seen),
    () => next,
  );

/** Sets a field if it still equals `seen`. undefined stands for a missing field. */
export const setField = (
  writer: Writer,
  docRef: DocumentRef,
  name: string,
  seen: unknown,
  next: unknown,
): Promise<Row> =>
  change(
    writer,
    docRef,
    row => row.ne(null).and(row.pluck(name).eq(seen === undefined ? {} : { [name]: seen })),
    row => (next === undefined ? row.without(name) : row.merge({ [name]: r.literal(next) })),
  );

/** The text for editing a value in a cell: strings as they are, times as ISO 8601, and everything else as JSON. */
export function toCellText(value: unknown): string {
  if (value === undefined) return '';
  if (typeof value === 'string') return value;
  return isTime(value) ? isoOf(value) : JSON.stringify(value);
}

/** Parses the text of a cell. A string stays a string, and a time stays a time. Throws on invalid input. */
export function valueOf(text: string, old: unknown): unknown {
  if (typeof old === 'string') return text;
  if (isTime(old)) {
    const time = parseTime(text);
    if (time === undefined) throw new Error('Write a time as 2026-03-01T12:00:00Z.');
    return time;
  }
  if (text.trim() === '') return undefined;
  try {
    return parseDocument(text);
  } catch (error) {
    if (error instanceof RangeError) throw error;
    if (old === undefined || old === null) return text;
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
