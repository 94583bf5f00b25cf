// Inspects and rewrites queries in the wire format.
import { type Raw, isPlain } from '../../reql/terms';

type Call = [number, Raw[], Record<string, Raw>?];

const MAKE_ARRAY = 2,
  VAR = 10,
  ERROR = 12,
  IMPLICIT_VAR = 13,
  DB = 14,
  TABLE = 15,
  GET_FIELD = 31,
  HAS_FIELDS = 32,
  PLUCK = 33,
  FILTER = 39,
  ORDER_BY = 41,
  UPDATE = 53,
  DELETE = 54,
  REPLACE = 55,
  INSERT = 56,
  DB_DROP = 58,
  TABLE_DROP = 61,
  FUNCALL = 64,
  BRANCH = 65,
  FOR_EACH = 68,
  FUNC = 69,
  DEFAULT = 92,
  CHANGES = 152,
  BRACKET = 170,
  CONFIG = 174,
  MINVAL = 180,
  MAXVAL = 181,
  BETWEEN = 182;
const ROW_WRITES = [UPDATE, DELETE, REPLACE, INSERT, FOR_EACH];
export const ERROR_FIELDS: unknown[] = ['errors', 'first_error'];

const RESULT = [VAR, [0]]; // the query builder counts its variables from 1
const FIRST_ERROR = [RESULT, 'first_error'];
const OR_RAISE = [BRANCH, [[HAS_FIELDS, FIRST_ERROR], [ERROR, [[BRACKET, FIRST_ERROR]]], RESULT]];
const RAISE_FIRST_ERROR = [FUNC, [[MAKE_ARRAY, [0]], OR_RAISE]];

const is = (raw: Raw, ...kinds: number[]): boolean => Array.isArray(raw) && kinds.includes(raw[0]);
const argument = (raw: Raw, position: number): Raw => (raw as Call)[1][position];
export const isFunction = (raw: Raw): boolean => is(raw, FUNC);

export function isLiveQuery(raw: Raw): boolean {
  const options = is(raw, CHANGES) ? (raw as Call)[2] : undefined;
  return options?.live === true || options?.squash === 'live';
}

export function subterms(raw: Raw, found: Call[] = []): Call[] {
  if (Array.isArray(raw)) found.push(raw as Call);
  for (const part of Array.isArray(raw) ? [...raw[1], raw[2]] : isPlain(raw) ? Object.values(raw) : [])
    subterms(part, found);
  return found;
}

/** Whether a selection has rows of a system table, which have no history. */
function isOfSystem(selection: Raw): boolean {
  if (is(selection, DB)) return argument(selection, 0) === 'rethinkdb';
  return is(selection, CONFIG) || (Array.isArray(selection) && isOfSystem(argument(selection, 0)));
}

/** Whether a query has a write that an undo can revert. */
export const writesRows = (query: Raw): boolean =>
  subterms(query).some(term => is(term, UPDATE, DELETE, REPLACE, INSERT) && !isOfSystem(argument(term, 0)));

/** The number of row writes in a query. Those within a `forEach` have one result, and count as one. */
export function outermostWrites(raw: Raw): number {
  if (is(raw, ...ROW_WRITES)) return 1;
  const parts: Raw[] = Array.isArray(raw) ? raw[1] : isPlain(raw) ? Object.values(raw) : [];
  return parts.reduce<number>((sum, part) => sum + outermostWrites(part), 0);
}

/** The table, if a selection is written so that it has all rows. */
function wholeTable(selection: Raw): Raw {
  if (!Array.isArray(selection) || is(selection, TABLE)) return is(selection, TABLE) ? selection : undefined;
  const [, [source, first, second], options] = selection as Call;
  const keepsAll =
    is(selection, ORDER_BY) ||
    (is(selection, FILTER) && (first === true || (isPlain(first) && !Object.keys(first).length))) ||
    (is(selection, BETWEEN) && is(first, MINVAL) && is(second, MAXVAL));
  return keepsAll && !options?.index ? wholeTable(source) : undefined;
}

/** A write to all rows of a table, or a drop. */
export interface SweepingWrite {
  verb: 'delete' | 'update' | 'replace' | 'drop';
  kind: 'table' | 'database';
  /** The term of the table or database, or else the deletion of its configuration. */
  target: Raw;
  /** As the query names it. Undefined if the query computes the name. */
  name: string | undefined;
}

function nameOf(target: Raw, database: string): string | undefined {
  if (!is(target, DB, TABLE)) return undefined;
  const [, args, options] = target as Call;
  const [db, ...rest] = is(target, DB) || args.length > 1 ? args : [options?.db ?? database, args[0]];
  const parts = [is(db, DB) ? argument(db, 0) : db, ...rest];
  return parts.every(part => typeof part === 'string') ? parts.join('.') : undefined;
}

/** What a term drops. Deleting the configuration of a table or database drops it too. */
function droppedBy(term: Call, database: string): Pick<SweepingWrite, 'kind' | 'target'> | undefined {
  if (is(term, DB_DROP)) return { kind: 'database', target: [DB, term[1]] };
  if (is(term, TABLE_DROP)) return { kind: 'table', target: [TABLE, ...term.slice(1)] };
  if (!is(term, DELETE) && !(is(term, REPLACE) && argument(term, 1) === null)) return undefined;
  let source = argument(term, 0);
  while (Array.isArray(source) && !is(source, CONFIG, TABLE)) source = argument(source, 0);
  if (is(source, CONFIG))
    return { kind: is(argument(source, 0), DB) ? 'database' : 'table', target: argument(source, 0) };
  const name = nameOf(source, database);
  if (name === 'rethinkdb.db_config') return { kind: 'database', target: term };
  return name === 'rethinkdb.table_config' ? { kind: 'table', target: term } : undefined;
}

export function sweepingWrites(query: Raw, database: string): SweepingWrite[] {
  return subterms(query).flatMap((term): SweepingWrite[] => {
    const dropped = droppedBy(term, database);
    if (dropped) return [{ verb: 'drop', ...dropped, name: nameOf(dropped.target, database) }];
    const target = is(term, UPDATE, DELETE, REPLACE) ? wholeTable(argument(term, 0)) : undefined;
    const verb = is(term, DELETE) ? 'delete' : is(term, UPDATE) ? 'update' : 'replace';
    return target ? [{ verb, kind: 'table', target, name: nameOf(target, database) }] : [];
  });
}

/** One query that runs several in order, and returns the result of the last. Unlike `do`, `branch` can return a stream. */
export const sequence = (queries: Raw[]): Raw =>
  queries.length === 1 ? queries[0] : [BRANCH, [[MAKE_ARRAY, queries.slice(0, -1)], queries.at(-1), null]];

/** Makes a write raise its first error if the query neither returns nor examines its result, as in `insert(…).do(…)`. */
export function raiseHiddenFailures(query: Raw): Raw {
  const readsErrors = (term: Call): boolean =>
    is(term, BRACKET, GET_FIELD, PLUCK, HAS_FIELDS) && term[1].some(name => ERROR_FIELDS.includes(name));
  return subterms(query).some(readsErrors) ? query : guard(query, true);
}

/** isSeen: the term's value reaches the client whole. An unchanged term keeps its identity, and so its position. */
function guard(raw: Raw, isSeen: boolean): Raw {
  if (!subterms(raw).some(term => is(term, ...ROW_WRITES))) return raw;
  if (isPlain(raw)) return Object.fromEntries(Object.entries(raw).map(([name, item]) => [name, guard(item, isSeen)]));
  if (is(raw, ...ROW_WRITES) && !isSeen) return [FUNCALL, [RAISE_FIRST_ERROR, guard(raw, true)]];
  const [kind, args, ...options] = raw as Call;
  const guarded = args.map((arg, position) => {
    if (kind === BRANCH) return position % 2 === 0 && position < args.length - 1 ? arg : guard(arg, isSeen);
    if (kind === FUNCALL && position > 0) return branchesOnParameter(args[0]) ? arg : guard(arg, false);
    return guard(arg, isSeen && (is(raw, MAKE_ARRAY, FUNC, FUNCALL, DEFAULT) || (kind === FOR_EACH && position === 1)));
  });
  return guarded.every((arg, position) => arg === args[position]) ? raw : [kind, guarded, ...options];
}

const branchesOnParameter = (raw: Raw): boolean =>
  isFunction(raw) &&
  is(argument(raw, 1), BRANCH) &&
  subterms(argument(argument(raw, 1), 0)).some(term => is(term, VAR, IMPLICIT_VAR));
