// Encodes results as JSON or CSV. Both come in chunks, because all rows of a table may not fit into one string.
import { decodePseudoType, isTime, isoOf } from './format';

export type FileFormat = 'csv' | 'json';

const CHUNK_ROWS = 1000;
const BYTE_ORDER_MARK = '\ufeff'; // without it, Excel reads the file as Windows-1252
const FORMULA = /^\s*[=+\-@\uff1d\uff0b\uff0d\uff20]/;

const typeOf = (value: unknown): unknown => (value as { $reql_type$?: string } | null)?.$reql_type$;

/** Groups become rows, as the drivers return them. */
export const ungrouped = (result: unknown): unknown =>
  typeOf(result) === 'GROUPED_DATA' ? decodePseudoType(result) : result;

export function* jsonChunks(value: unknown): Generator<string> {
  if (!Array.isArray(value) || value.length === 0) {
    yield JSON.stringify(value, null, 2);
    return;
  }
  for (let at = 0; at < value.length; at += CHUNK_ROWS) {
    const part = JSON.stringify(value.slice(at, at + CHUNK_ROWS), null, 2);
    yield `${at ? ',' : '['}${part.slice(1, -2)}`;
  }
  yield '\n]';
}

/** Text is always quoted, since some locales also split at semicolons. An apostrophe keeps it from being a formula. */
function cellOf(value: unknown): string {
  if (value === undefined) return '';
  if (value === null || typeof value === 'number' || typeof value === 'boolean') return String(value);
  const text = typeof value === 'string' ? value : isTime(value) ? isoOf(value) : JSON.stringify(value);
  return `"${FORMULA.test(text) ? "'" : ''}${text.replaceAll('"', '""')}"`;
}

/** One column for each field of any row. A row that is not an object is in the column `value`. */
export function* csvChunks(value: unknown): Generator<string> {
  const rows = (Array.isArray(value) ? value : [value]).map((row: unknown) =>
    row !== null && typeof row === 'object' && !Array.isArray(row) && !typeOf(row)
      ? (row as Record<string, unknown>)
      : { value: row },
  );
  const names = new Set<string>();
  for (const row of rows) for (const name of Object.keys(row)) names.add(name);
  const columns = [...names];
  const lineOf = (cells: unknown[]): string => `${cells.map(cellOf).join(',')}\r\n`;
  yield BYTE_ORDER_MARK + lineOf(columns);
  for (let at = 0; at < rows.length; at += CHUNK_ROWS)
    yield rows
      .slice(at, at + CHUNK_ROWS)
      .map(row => lineOf(columns.map(name => (Object.hasOwn(row, name) ? row[name] : undefined))))
      .join('');
}
