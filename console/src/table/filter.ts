// Builds the query of the Documents tab from a search on one index or field, and further conditions.
import { isTime } from '../format';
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

const MAX_EPOCH_S = 1e13;
/** Sorts after the rest of any date string, so that "2026-03-01" as an upper bound includes "2026-03-01T12:00". */
const LAST = '~';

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

/** The bounds of from..to. A text in quotes is no range, and neither is one such as docs/../a, which would be empty. */
function rangeOf(text: string): [string, string] | undefined {
  const [, from, to] = /^(.*?)\.\.(.*)$/.exec(text) ?? [];
  if (from === undefined || to === undefined || valueOf(text) !== text || !(from || to)) return undefined;
  const isReversed = to !== '' && [from, to].every(bound => valueOf(bound) === bound) && from > to;
  return isReversed ? undefined : [from, to];
}

/** The last millisecond of a typed date: 2026-03-01 means that whole day, and 12:00 that whole minute. */
function endOf(text: string): unknown {
  const [, day, minute, second, fraction, zone = ''] = /^(.{10})(.\d\d:\d\d)?(:\d\d)?(\.\d+)?(.*)$/.exec(text) ?? [];
  return parseTime(text)
    ? parseTime(`${day}${minute ?? 'T23:59'}${second ?? ':59'}${fraction ?? '.999'}${zone}`)
    : valueOf(text);
}

/** The lowest and the highest value of a type, since an index has the values of all types in one order. */
function limitsOf(value: unknown): [unknown, unknown] {
  if (typeof value === 'number') return [-Number.MAX_VALUE, Number.MAX_VALUE];
  if (isTime(value)) return [r.epochTime(-MAX_EPOCH_S), r.epochTime(MAX_EPOCH_S)];
  return typeof value === 'string' ? ['', r.maxval] : [r.minval, r.maxval]; // strings come last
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

/** Compares a value with a typed text. */
function satisfies(value: Term, operator: Operator, text: string): Term {
  if (operator === 'contains') {
    const quoted = valueOf(text);
    const hasText = value.typeOf().match('^(STRING|NUMBER|ARRAY|OBJECT)$');
    return r.branch(hasText, contains(value, typeof quoted === 'string' ? quoted : text), satisfies(value, 'eq', text));
  }
  if (!parseTime(text))
    return r.or(
      ...(operator === 'eq' ? candidatesOf(text) : [valueOf(text)]).map(other => compare(value, operator, other)),
    );
  const within = (first: unknown, last: unknown): Term =>
    operator === 'eq'
      ? compare(value, 'ge', first).and(value.le(last))
      : compare(value, operator, operator === 'le' || operator === 'gt' ? last : first);
  return within(valueOf(text), endOf(text)).or(within(text, text + LAST).and(value.match('^\\d{4}-\\d\\d-\\d\\d')));
}

/** Matches no document that lacks the field, except with `missing` and `ne`. */
function matches(row: Term, { field, operator, text }: Condition): Term {
  if (operator === 'missing') return matches(row, { field, operator: 'exists', text }).not();
  if (operator === 'ne') return matches(row, { field, operator: 'eq', text }).not();
  const value = field
    .split('.')
    .reduce((parent, name) => r.branch(parent.typeOf().eq('OBJECT'), parent, {})(name), row);
  return (operator === 'exists' ? value.typeOf().ne('') : satisfies(value, operator, text)).default(false);
}

function searched(source: Term, primaryKey: string, { by, isIndex, text, sort, isDown }: Filter): Term {
  const index = isIndex ? by : primaryKey;
  const ordered = (rows: Term): Term =>
    sort === undefined ? rows.orderBy({ index: isDown ? r.desc(index) : index }) : rows;
  if (text === '') return ordered(source);
  const range = rangeOf(text);
  if (!isIndex)
    return ordered(source).filter((row: Term): Term => {
      if (!range) return satisfies(row(by), 'contains', text);
      return r.and(!range[0] || satisfies(row(by), 'ge', range[0]), !range[1] || satisfies(row(by), 'le', range[1]));
    });
  const between = (low: unknown, high: unknown): Term =>
    ordered(source.between(low, high, { index, rightBound: 'closed' }));
  const [from, to] = range ?? (parseTime(text) ? [text, text] : []);
  if (from !== undefined && to !== undefined) {
    const [lowest, highest] = limitsOf(valueOf(from || to));
    const values = between(from ? valueOf(from) : lowest, to ? endOf(to) : highest);
    if (![from, to].every(bound => !bound || parseTime(bound))) return values;
    // A date also stands for the strings that spell it. In an index, they come after the times.
    const strings = between(from || '0000', (to || '9999') + LAST);
    return r.union(...(isDown ? [strings, values] : [values, strings]), { interleave: false });
  }
  return source.getAll(...candidatesOf(text).filter(key => key !== null), { index });
}

/** Sorts the result of `filtered`. Documents without the field come first, where an index would omit them. */
export const sorted = (rows: Term, primaryKey: string, { sort, isDown }: Pick<Filter, 'sort' | 'isDown'>): Term =>
  sort === undefined ? rows : rows.orderBy(...[sort, primaryKey].map(name => (isDown ? r.desc(name) : name)));

/** Conditions that are still being typed are left out, and their fields say so. */
export function filtered(source: Term, primaryKey: string, filter: Filter): Term {
  const { match, list } = filter.conditions;
  const complete = list.filter(({ field, operator, text }) => field !== '' && (text !== '' || !needsValue(operator)));
  const found = searched(source, primaryKey, filter);
  return complete.length
    ? found.filter((row: Term) => r[match === 'all' ? 'and' : 'or'](...complete.map(one => matches(row, one))))
    : found;
}
