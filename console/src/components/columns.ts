// Derives the columns of a grid from its rows. A field that holds objects can be expanded into its own fields.
import { formatLine } from '../format';
import { isRow } from '../state/documents';

export const PADDING = 26;
const SAMPLED = 100, // values that determine a column's width and position
  MAX_COLUMNS = 60,
  LETTER_PX = 9,
  BUTTON_LETTERS = 3;
const MAX_LETTERS = { field: 36, key: 120, crowdedKey: 24, crowdedUuid: 10 };
const UUID = /^[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}$/i;

export interface Column {
  path: string[];
  /** The path as text. Unlike `id`, it is the same for a nested field and for a field with a dot in its name. */
  name: string;
  id: string;
  /** The width in characters. */
  letters: number;
  isNumber: boolean;
  isUuid: boolean;
  canExpand: boolean;
  /** The path of the expanded field whose first column this is. */
  parent: string[] | undefined;
}

export const idOf = (path: string[]): string => JSON.stringify(path);

/** A row that is not an object is in the column `value`. */
export const cellOf = (row: unknown, path: string[]): unknown =>
  path.reduce<unknown>(
    (value, name) => (isRow(value) && Object.hasOwn(value, name) ? value[name] : undefined),
    isRow(row) ? row : { value: row },
  );

function sampleOf(rows: unknown[], path: string[]): unknown[] {
  const cells: unknown[] = [];
  for (let at = 0; at < rows.length && cells.length < SAMPLED; at += 1) {
    const cell = cellOf(rows[at], path);
    if (cell !== undefined) cells.push(cell);
  }
  return cells;
}

function namesOf(rows: unknown[]): string[] {
  const names = new Set<string>();
  for (const row of rows) for (const name of isRow(row) ? Object.keys(row) : ['value']) names.add(name);
  return [...names];
}

/** The two sides of a join and the reduction of a group start expanded. */
function expandedAtFirst(names: string[]): string[] {
  if (names.includes('left') && names.every(name => name === 'left' || name === 'right')) return names;
  return names.join() === 'group,reduction' ? ['reduction'] : [];
}

/** 0 for short values, 1 for times and UUIDs, 2 for long texts, 3 for objects and arrays, and 4 if all are null. */
function bulkOf(cells: unknown[]): number {
  const ranks = cells
    .filter(cell => cell !== null && cell !== undefined)
    .map(cell => {
      if (isRow(cell) || Array.isArray(cell)) return 3;
      if (formatLine(cell).length > MAX_LETTERS.field + 2) return 2; // with its quotes
      return Number(typeof cell === 'object' || UUID.test(String(cell)));
    });
  return ranks.sort()[ranks.length >> 1] ?? 4; // the median, so that one odd row does not move a column
}

/**
 * Puts the primary key first, and then short values, so that most fields are visible without scrolling.
 * earlier: columns that keep their order. expanded: the user's choices, by column ID.
 * Also returns the fields for which there is no room.
 */
export function columnsOf(
  rows: unknown[],
  key: string,
  earlier: Column[],
  expanded: Map<string, boolean>,
): { columns: Column[]; omitted: string[] } {
  const sampled = namesOf(rows),
    omitted: string[] = [];
  if (!expandedAtFirst(sampled).length) {
    const bulk = new Map(sampled.slice(0, MAX_COLUMNS).map(name => [name, bulkOf(sampleOf(rows, [name]))]));
    sampled.sort((a, b) => (bulk.get(a) ?? 4) - (bulk.get(b) ?? 4));
  }
  const names = new Set([...earlier.map(column => column.path[0]!), ...sampled]);
  const defaults = expandedAtFirst([...names]);
  function fitting(parent: string[], found: Iterable<string>): string[] {
    const keyFirst = [...found].sort((a, b) => Number(b === key) - Number(a === key));
    for (const name of keyFirst.slice(MAX_COLUMNS)) omitted.push([...parent, name].join('.'));
    return keyFirst.slice(0, MAX_COLUMNS);
  }

  function columnsAt(path: string[], parent?: string[]): Column[] {
    const id = idOf(path),
      name = path.join('.');
    const cells = sampleOf(rows, path);
    const hasFields = cells.some(cell => isRow(cell) && Object.keys(cell).length > 0);
    const isExpanded = hasFields && (expanded.get(id) ?? (path.length === 1 && defaults.includes(name)));
    const canExpand = hasFields && !isExpanded;
    const header = name.length + 3 + BUTTON_LETTERS * (Number(canExpand) + Number(parent !== undefined));
    const widest = Math.max(4, ...cells.map(cell => formatLine(cell).length * 1.06));
    const values = cells.filter(cell => cell !== null);
    const own = {
      ...{ path, name, id, canExpand, parent },
      letters: Math.min(Math.max(header, widest), id === idOf([key]) ? MAX_LETTERS.key : MAX_LETTERS.field),
      isNumber: cells.length > 0 && cells.every(cell => typeof cell === 'number'),
      isUuid: values.length > 0 && values.every(cell => typeof cell === 'string' && UUID.test(cell)),
    };
    if (!isExpanded) return [own];
    const all = rows.map(row => cellOf(row, path) ?? null).filter(cell => cell !== null);
    const parts = fitting(path, namesOf(all.filter(isRow))).flatMap((field, position) =>
      columnsAt([...path, field], position ? undefined : path),
    );
    return all.every(isRow) ? parts : [own, ...parts];
  }

  return { columns: fitting([], names).flatMap(name => columnsAt([name])), omitted };
}

/** Shortens the columns of keys and UUIDs, as far as is needed for all columns to fit. */
export function fitColumns(columns: Column[], key: string, widthPx: number): Column[] {
  const neededPx = columns.reduce((sum, column) => sum + column.letters * LETTER_PX + PADDING, 0);
  if (neededPx <= widthPx || columns.length === 1) return columns;
  const spareOf = (column: Column): number => {
    if (!column.isUuid && column.id !== idOf([key])) return 0;
    const header = column.name.length + 3 + (column.parent ? BUTTON_LETTERS : 0);
    const least = Math.max(header, column.isUuid ? MAX_LETTERS.crowdedUuid : MAX_LETTERS.crowdedKey);
    return Math.max(column.letters - least, 0);
  };
  const sparePx = columns.reduce((sum, column) => sum + spareOf(column) * LETTER_PX, 0);
  const share = Math.min((neededPx - widthPx) / sparePx, 1);
  return columns.map(column => ({ ...column, letters: column.letters - share * spareOf(column) }));
}
