// A ReQL query builder, driven by a table of terms.
//
// Names ignore case and underscores, so getAll, get_all and GET_ALL are the same. A plain object after the required
// arguments is the term's options, if it has any. An unknown option is an error, and never becomes an argument.
// integration/console/data/test_console_terms.py compares the queries with those of the official JavaScript driver.
import { base64Of } from '../format';

export type Raw = unknown;

/** A row of /explorer/terms.json: [name, number, minimum arguments, options, signature, description]. The last two
 *  are missing for terms that are not called by name. */
export type TermRow = [string, number, number, string[], string?, string?];

/** Methods chain further terms, and calling the term itself selects a field: r.table('t').get(1)('name'). */
export interface Term {
  (...fields: unknown[]): Term;
  raw: Raw;
  // eslint-disable-next-line @typescript-eslint/no-explicit-any -- the server says what methods there are
  [method: string]: any;
}

/** Options that were written as Python's keyword arguments. */
export class Keywords {
  readonly values = new Map<string, unknown>();
}

const VAR = 10,
  FUNC = 69,
  MAKE_ARRAY = 2,
  IMPLICIT_VAR = 13,
  FUNCALL = 64,
  ASC = 73,
  DESC = 74,
  BRACKET = 170;
const SYNONYMS: Record<string, string> = {
  do: 'funcall',
  js: 'javascript',
  tojson: 'tojsonstring',
  row: 'implicitvar',
};
const BARE = new Set([
  'minval',
  'maxval',
  'row',
  'monday',
  'tuesday',
  'wednesday',
  'thursday',
  'friday',
  'saturday',
  'sunday',
  'january',
  'february',
  'march',
  'april',
  'may',
  'june',
  'july',
  'august',
  'september',
  'october',
  'november',
  'december',
]);
const LAST = -1;
/** The first position, counting the receiver, from which a term's arguments become functions if they contain `r.row`. */
const FUNCTIONS_FROM: Record<string, number> = {
  ...{ asc: 0, desc: 0, fold: 2, indexcreate: 2, map: LAST, funcall: LAST },
  ...{ filter: 1, concatmap: 1, merge: 1, orderby: 1, group: 1, contains: 1, offsetsof: 1, eqjoin: 1 },
  ...{ update: 1, replace: 1, foreach: 1, reduce: 1, count: 1, sum: 1, avg: 1, min: 1, max: 1 },
};

function takesFunction(term: string, position: number, count: number): boolean {
  const first = FUNCTIONS_FROM[term] ?? Infinity;
  if (term === 'eqjoin') return position === first;
  return first === LAST ? position === count - 1 : position >= first;
}

/** Whether `matches` accepts a term or any of its subterms, also within functions. */
function contains(raw: Raw, matches: (term: Raw[]) => boolean): boolean {
  if (raw === null || typeof raw !== 'object') return false;
  if (Array.isArray(raw) && matches(raw)) return true;
  return (Array.isArray(raw) ? [...raw[1], raw[2]] : Object.values(raw)).some(part => contains(part, matches));
}

const hasRow = (raw: Raw): boolean => contains(raw, ([number]) => number === IMPLICIT_VAR);

const WRITES = new Set(
  Object.values({
    ...{ update: 53, delete: 54, replace: 55, insert: 56, forEach: 68, sync: 138, grant: 188, setWriteHook: 189 },
    ...{ dbCreate: 57, dbDrop: 58, tableCreate: 60, tableDrop: 61, reconfigure: 176, rebalance: 179 },
    ...{ indexCreate: 75, indexDrop: 76, indexRename: 156 },
  }),
);
export const isWrite = (raw: Raw): boolean => Array.isArray(raw) && WRITES.has(raw[0]);
export const writes = (raw: Raw): boolean => contains(raw, isWrite);

export const letters = (name: string): string => name.toLowerCase().replaceAll('_', '');

export const isPlain = (value: unknown): value is Record<string, unknown> =>
  value !== null && typeof value === 'object' && Object.getPrototypeOf(value) === Object.prototype;

export const isTerm = (value: unknown): value is Term =>
  typeof value === 'function' && (value as Partial<Term>).raw !== undefined;

/** Builds the `r` namespace from a table of terms. */
export function makeR(terms: TermRow[]): Term {
  const known = new Map(
    terms.map(([name, number, low, options]) => [
      letters(name),
      { number, low, options: new Map(options.map(option => [letters(option), option])) },
    ]),
  );
  let variables = 0;

  function rawOf(value: unknown): Raw {
    if (isTerm(value)) return value.raw;
    if (value instanceof Keywords) throw new TypeError('Keyword arguments are not accepted here.');
    if (value === undefined) throw new TypeError('A query cannot contain `undefined`.');
    if (typeof value === 'number' && !Number.isFinite(value))
      throw new TypeError(`A query cannot contain \`${value}\`.`);
    if (typeof value === 'function') return functionOf(value as (...args: Term[]) => unknown);
    if (value instanceof RegExp)
      return /[ims]/.test(value.flags) ? `(?${value.flags.replace(/[^ims]/g, '')})${value.source}` : value.source;
    if (value instanceof Date && Number.isNaN(value.getTime()))
      throw new TypeError('A query cannot contain an invalid date.');
    if (value instanceof Date) return { $reql_type$: 'TIME', epoch_time: value.getTime() / 1000, timezone: '+00:00' };
    if (value instanceof Uint8Array) return { $reql_type$: 'BINARY', data: base64Of(value) };
    if (Array.isArray(value)) return [MAKE_ARRAY, Array.from(value, rawOf)];
    if (value !== null && typeof value === 'object') {
      return Object.fromEntries(Object.entries(value).map(([key, item]) => [key, rawOf(item)]));
    }
    return value;
  }

  function functionOf(write: (...args: Term[]) => unknown): Raw {
    const numbers = Array.from({ length: Math.max(1, write.length) }, () => ++variables);
    const body = write(...numbers.map(number => wrap([VAR, [number]])));
    if (body === undefined) throw new TypeError('A function returned `undefined`. Is a `return` missing?');
    const raw = rawOf(body);
    // A function without parameters accepts any number of arguments. `(...args) => args[0]` has length 0 too.
    const usesArgument = (term: Raw[]): boolean =>
      term[0] === IMPLICIT_VAR || (term[0] === VAR && (term[1] as Raw[])[0] === numbers[0]);
    return [FUNC, [[MAKE_ARRAY, write.length || contains(raw, usesArgument) ? numbers : []], raw]];
  }

  /** Makes an argument that contains `r.row` a function, even if a subquery has bound that `r.row` already. The server
   *  then refuses it as nested, since it could mean either row. */
  function bindRow(raw: Raw): Raw {
    const isFinished = Array.isArray(raw) && [FUNC, ASC, DESC].includes(raw[0]);
    return isFinished || !hasRow(raw) ? raw : [FUNC, [[MAKE_ARRAY, [++variables]], raw]];
  }

  function call(name: string, self: Raw, given: unknown[]): Term {
    const term = SYNONYMS[letters(name)] ?? letters(name);
    const spec = known.get(term);
    if (spec === undefined) throw new TypeError(`ReQL has no term \`${name}\`.`);
    const args = [...given];
    const last = args.at(-1);
    const count = args.length + (self === undefined ? 0 : 1);
    let written: [string, unknown][] = [];
    if (last instanceof Keywords) written = [...(args.pop() as Keywords).values];
    else if (spec.options.size && count > spec.low && isPlain(last) && !('$reql_type$' in last))
      written = Object.entries(args.pop() as object);
    const options: Record<string, Raw> = {};
    for (const [key, value] of written) {
      const option = spec.options.get(letters(key));
      if (option === undefined) {
        const known = [...spec.options.values()].join(', ');
        throw new TypeError(`\`${name}\` has no option \`${key}\`.${known && ` Its options are: ${known}.`}`);
      }
      if (value !== undefined) options[option] = rawOf(value);
    }
    const raws = [...(self === undefined ? [] : [self]), ...args.map(rawOf)].map((raw, position, all) =>
      takesFunction(term, position, all.length) ? bindRow(raw) : raw,
    );
    if (spec.number === FUNCALL) raws.unshift(raws.pop());
    return wrap(Object.keys(options).length ? [spec.number, raws, options] : [spec.number, raws]);
  }

  function wrap(raw: Raw): Term {
    const term = Object.assign(() => undefined, { raw });
    return new Proxy(term, {
      get(_, name) {
        if (name === 'raw') return raw;
        if (typeof name === 'symbol' || name === 'then') return undefined;
        return (...args: unknown[]) => call(name, raw, args);
      },
      apply: (_, __, args) => wrap([BRACKET, [raw, ...args.map(rawOf)]]),
    }) as unknown as Term;
  }

  const r = (...values: unknown[]): Term => {
    const hasNestingDepth = values.length === 2 && typeof values[1] === 'number'; // a limit of the drivers
    if (values.length !== 1 && !hasNestingDepth) throw new TypeError('`r.expr` takes one value.');
    return wrap(rawOf(values[0]));
  };
  return new Proxy(r, {
    get(_, name) {
      if (typeof name === 'symbol' || name === 'then' || name === 'raw') return undefined;
      if (name === 'expr') return r;
      if (BARE.has(letters(name))) return call(name, undefined, []);
      return (...args: unknown[]) => call(name, undefined, args);
    },
  }) as unknown as Term;
}

// The terms that the console's own pages use. The editor loads the server's complete table.
const CONSOLE_TERMS: TermRow[] = [
  ['DB', 14, 1, []],
  ['TABLE', 15, 1, ['read_mode', 'identifier_format']],
  ['GET', 16, 2, []],
  ['GET_ALL', 78, 1, ['index']],
  ['BETWEEN', 182, 3, ['index', 'left_bound', 'right_bound']],
  ['ORDER_BY', 41, 1, ['index']],
  ['DESC', 74, 1, []],
  ['ASC', 73, 1, []],
  ['LIMIT', 71, 2, []],
  ['SKIP', 70, 2, []],
  ['FILTER', 39, 2, ['default']],
  ['MAP', 38, 2, []],
  ['CONCAT_MAP', 40, 2, []],
  ['PLUCK', 33, 1, []],
  ['WITHOUT', 34, 1, []],
  ['MERGE', 35, 1, []],
  ['COUNT', 43, 1, []],
  ['DEFAULT', 92, 2, []],
  ['COERCE_TO', 51, 2, []],
  ['INSERT', 56, 2, ['conflict', 'durability', 'return_changes']],
  ['UPDATE', 53, 2, ['durability', 'return_changes', 'non_atomic']],
  ['REPLACE', 55, 2, ['durability', 'return_changes', 'non_atomic']],
  ['DELETE', 54, 1, ['durability', 'return_changes']],
  ['CHANGES', 152, 1, ['squash', 'include_initial', 'include_states']],
  ['DB_LIST', 59, 0, []],
  ['DB_CREATE', 57, 1, []],
  ['DB_DROP', 58, 1, []],
  ['TABLE_LIST', 62, 0, []],
  ['TABLE_CREATE', 60, 1, ['primary_key', 'shards', 'replicas', 'durability']],
  ['TABLE_DROP', 61, 1, []],
  ['INDEX_LIST', 77, 1, []],
  ['INDEX_CREATE', 75, 2, ['multi', 'geo', 'unique']],
  ['INDEX_DROP', 76, 2, []],
  ['INDEX_STATUS', 139, 1, []],
  ['SYNC', 138, 1, []],
  ['INDEX_RENAME', 156, 3, ['overwrite']],
  ['CONFIG', 174, 1, []],
  ['INFO', 79, 1, []],
  ['FUNCALL', 64, 1, []],
  ['BRACKET', 170, 2, []],
  ['VAR', 10, 1, []],
  ['IMPLICIT_VAR', 13, 0, []],
  ['MINVAL', 180, 0, []],
  ['MAXVAL', 181, 0, []],
  ['NOW', 103, 0, []],
  ['EQ', 17, 2, []],
  ['GT', 21, 2, []],
  ['GE', 22, 2, []],
  ['LT', 19, 2, []],
  ['LE', 20, 2, []],
  ['AND', 67, 0, []],
  ['OR', 66, 0, []],
  ['NOT', 23, 1, []],
  ['MATCH', 97, 2, []],
  ['LITERAL', 137, 0, []],
  ['GRANT', 188, 2, []],
  ['SUB', 25, 1, []],
  ['NTH', 45, 2, []],
  ['ERROR', 12, 0, []],
  ['TO_JSON_STRING', 172, 1, []],
  ['GET_WRITE_HOOK', 190, 1, []],
  ['TO_EPOCH_TIME', 102, 1, []],
  ['BRANCH', 65, 3, []],
  ['SUM', 145, 1, ['index']],
  ['NE', 18, 2, []],
  ['ADD', 24, 1, []],
  ['HAS_FIELDS', 32, 1, []],
  ['KEYS', 94, 1, []],
  ['IN_TIMEZONE', 104, 2, []],
  ['TYPE_OF', 52, 1, []],
  ['SET_WRITE_HOOK', 189, 2, []],
  ['SET_INSERT', 88, 2, []],
  ['SET_DIFFERENCE', 91, 2, []],
  ['EPOCH_TIME', 101, 1, []],
  ['UNION', 44, 0, ['interleave']],
  ['STATUS', 175, 1, []],
];

export const r = makeR(CONSOLE_TERMS);
export const system = (name: string): Term => r.db('rethinkdb').table(name);
