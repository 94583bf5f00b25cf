// Builds the query of the Documents tab from a search on one index or field, and further conditions.
import { type Term, r } from '../reql/terms';
import { parseDocument, parseTime } from '../state/document_text';

export const OPERATORS = {
  eq: '=',
  ne: '≠',
  lt: '<',
  le: '≤',
  gt: '>',
  ge: '≥',
  contains: 'contains',
  exists: 'exists',
  missing: 'is missing',
} as const;
export type Operator = keyof typeof OPERATORS;

/** field: a name, or a path such as address.city. */
export interface Condition {
  field: string;
  operator: Operator;
  text: string;
}
export interface Conditions {
  match: 'all' | 'any';
  list: Condition[];
}

/** by: the name of an index or field. text: a value, from..to, or for a field a substring; "" matches everything. */
export interface Filter {
  by: string;
  isIndex: boolean;
  text: string;
  /** The field to sort by, which reads all matching documents. Without it, they come in the order of the index. */
  sort: string | undefined;
  isDown: boolean;
  conditions: Conditions;
}

export const needsValue = (operator: Operator): boolean => operator !== 'exists' && operator !== 'missing';

/** Parses the conditions in the URL. Throws if they are malformed. */
export function parseConditions(text: string | undefined): Conditions {
  if (text === undefined) return { match: 'all', list: [] };
  const { match, list } = JSON.parse(text) as Conditions;
  if (
    !list.every(
      one => typeof one.field === 'string' && typeof one.text === 'string' && Object.hasOwn(OPERATORS, one.operator),
    )
  )
    throw new Error('Malformed condition.');
  return { match: match === 'any' ? 'any' : 'all', list };
}

/** Parses a typed value as a date or as JSON, or else takes it as a string. */
function valueOf(text: string): unknown {
  try {
    return parseTime(text) ?? parseDocument(text);
  } catch {
    return text;
  }
}

/** The values that a text can mean: 12 is a number or a string, and 2026-03-01 is a time or a string. */
function candidatesOf(text: string): unknown[] {
  const value = valueOf(text);
  return typeof value === 'string' || (value !== null && typeof value === 'object' && !parseTime(text))
    ? [value]
    : [value, text];
}

/** The bounds of from..to; undefined if the text is not a range. */
function rangeOf(text: string): [string, string] | undefined {
  const found = /^(.*?)\.\.(.*)$/.exec(text);
  return found ? [found[1]!, found[2]!] : undefined;
}

/** Whether a search returns the documents in the order of its index. */
export const isInIndexOrder = (text: string): boolean => text === '' || rangeOf(text) !== undefined;

const contains = (value: Term, text: string): Term =>
  value
    .coerceTo('string')
    .match(`(?i)${text.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&')}`)
    .ne(null);

/** ReQL orders values of different types. A filter compares only values of the same type. */
const compare = (value: Term, operator: Operator, other: unknown): Term =>
  value.typeOf().eq(r.expr(other).typeOf()).and(value[operator](other));

/** Matches no document that lacks the field, except with `missing` and `ne`. */
function matches(row: Term, { field, operator, text }: Condition): Term {
  if (operator === 'missing') return matches(row, { field, operator: 'exists', text }).not();
  if (operator === 'ne') return matches(row, { field, operator: 'eq', text }).not();
  const value = field
    .split('.')
    .reduce((parent, name) => r.branch(parent.typeOf().eq('OBJECT'), parent, {})(name), row);
  if (operator === 'exists') return value.typeOf().ne('').default(false);
  if (operator === 'contains')
    return r
      .branch(value.typeOf().match('^(STRING|NUMBER|ARRAY|OBJECT)$'), contains(value, text), false)
      .default(false);
  const candidates = operator === 'eq' || parseTime(text) ? candidatesOf(text) : [valueOf(text)];
  return r.or(...candidates.map(other => compare(value, operator, other))).default(false);
}

function searched(source: Term, primaryKey: string, { by, isIndex, text, sort, isDown }: Filter): Term {
  const index = isIndex ? by : primaryKey;
  const ordered = (rows: Term): Term =>
    sort === undefined ? rows.orderBy({ index: isDown ? r.desc(index) : index }) : rows;
  const range = rangeOf(text);
  if (text === '') return ordered(source);
  if (isIndex) {
    if (!range) return source.getAll(...candidatesOf(text).filter(key => key !== null), { index });
    const [low, high] = [range[0] ? valueOf(range[0]) : r.minval, range[1] ? valueOf(range[1]) : r.maxval];
    return ordered(source.between(low, high, { index, rightBound: 'closed' }));
  }
  return ordered(source).filter((row: Term): Term => {
    const value = row(by);
    if (!range) return contains(value, text);
    const [low, high] = range.map(valueOf);
    return r.and(range[0] ? value.ge(low) : true, range[1] ? value.le(high) : true);
  });
}

/** Sorts the result of `filtered`. Documents without the field come first, where an index would omit them. */
export const sorted = (rows: Term, primaryKey: string, { sort, isDown }: Pick<Filter, 'sort' | 'isDown'>): Term =>
  sort === undefined ? rows : rows.orderBy(...[sort, primaryKey].map(name => (isDown ? r.desc(name) : name)));

/** Conditions that are still being typed are ignored. */
export function filtered(source: Term, primaryKey: string, filter: Filter): Term {
  const { match, list } = filter.conditions;
  const complete = list.filter(({ field, operator, text }) => field !== '' && (text !== '' || !needsValue(operator)));
  const found = searched(source, primaryKey, filter);
  return complete.length
    ? found.filter((row: Term) => r[match === 'all' ? 'and' : 'or'](...complete.map(one => matches(row, one))))
    : found;
}
