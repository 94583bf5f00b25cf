// The part of JavaScript's library that a script may use.
import { type Term, isPlain, isTerm } from '../../reql/terms';
import { parseDocument } from '../../state/document_text';
import { bufferOf } from './buffer';

export type Callable = (...args: unknown[]) => unknown;

/** `Date("…")` and `Binary("…")` mean what they mean in the document editor. */
const literal =
  (name: string) =>
  (...args: unknown[]): unknown => {
    if (name === 'Date' && !args.length) return Date();
    if (args.length !== 1 || typeof args[0] !== 'string') throw new Error(`${name}(…) takes one string.`);
    return parseDocument(`${name}(${JSON.stringify(args[0])})`);
  };

const date = Object.assign(literal('Date'), { now: Date.now, parse: Date.parse, UTC: Date.UTC });
const buffer = Object.freeze({ from: bufferOf });
const { assign, entries, freeze, fromEntries, getOwnPropertyNames, hasOwn, is, keys, values } = Object;

export const GLOBALS = new Map<string, unknown>(
  entries({
    ...{ Array, Boolean, Error, JSON, Math, Number, String, parseFloat, parseInt, undefined, Infinity, NaN },
    ...{ RegExp, isFinite, isNaN, decodeURI, decodeURIComponent, encodeURI, encodeURIComponent },
    Object: freeze({ assign, entries, freeze, fromEntries, getOwnPropertyNames, hasOwn, is, keys, values }),
    Buffer: buffer,
    Date: date,
    Binary: literal('Binary'),
    True: true,
    False: false,
    None: null,
  }),
);
export const CONSTRUCTORS = new Map<unknown, Function>([
  [date, Date],
  [Array, Array],
  [Error, Error],
  [RegExp, RegExp],
  [buffer, bufferOf],
]);
export const FORBIDDEN_PROPERTY = /^(constructor|prototype|__proto__|__(define|lookup)[GS]etter__)$/;

/** The terms in nested arrays and objects. */
export function termsIn(value: unknown, seen = new Set<unknown>()): Term[] {
  if (isTerm(value)) return [value];
  if (!(Array.isArray(value) || isPlain(value)) || seen.has(value)) return [];
  seen.add(value);
  return values(value).flatMap(item => termsIn(item, seen));
}

const arrayMethods = (names: string): unknown[] => names.split(' ').map(name => Reflect.get([], name));
/** These pass their arguments and the results of their callbacks on, without examining them. */
const CARRY_TERMS = new Set([
  Array.of,
  ...arrayMethods('push unshift concat fill map flatMap forEach reduce reduceRight'),
]);
/** These do that with the contents of their arguments. */
const CARRY_NESTED_TERMS = new Set<unknown>([
  Array.from,
  Array.isArray,
  assign,
  entries,
  freeze,
  fromEntries,
  keys,
  values,
]);
const EXAMINE_ITEMS = new Set(arrayMethods('includes indexOf lastIndexOf sort toSorted join toString'));
/** With `item => item`, these only distinguish terms from missing items. */
const SELECT_ITEMS = new Set(arrayMethods('filter find findLast'));
export const STORE_ARGUMENTS = new Set([assign, ...arrayMethods('push unshift fill')]);

/** Calls a function of the library, unless it would take a term for a value. */
export function callBuiltin(builtin: Callable, self: unknown, args: unknown[]): unknown {
  if (CARRY_TERMS.has(builtin) || (CARRY_NESTED_TERMS.has(builtin) && !args.some(isTerm)))
    return builtin.apply(self, args);
  const check = (value: unknown): unknown => {
    if (!termsIn(value).length) return value;
    const remedy = builtin.name === 'includes' ? 'r.expr([…]).contains(…)' : 'ReQL in its place';
    throw new Error(`JavaScript's \`${builtin.name || 'Date'}\` cannot be applied to a ReQL term: write ${remedy}.`);
  };
  check(EXAMINE_ITEMS.has(builtin) ? [self, args] : args);
  const checked =
    (callback: Function) =>
    (...given: unknown[]): unknown => {
      const result = callback(...given);
      return SELECT_ITEMS.has(builtin) && result === given[0] ? result : check(result);
    };
  return builtin.apply(
    self,
    args.map(arg => (typeof arg === 'function' ? checked(arg) : arg)),
  );
}
