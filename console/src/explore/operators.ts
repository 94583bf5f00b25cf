// The JavaScript operators, globals and string escapes that the interpreter supports.
/** The ReQL term that corresponds to each operator. */
export const OPERATORS: Record<string, string> = {
  '+': 'add',
  '-': 'sub',
  '*': 'mul',
  '/': 'div',
  '%': 'mod',
  '&&': 'and',
  '||': 'or',
  '==': 'eq',
  '===': 'eq',
  '!=': 'ne',
  '!==': 'ne',
  '>': 'gt',
  '>=': 'ge',
  '<': 'lt',
  '<=': 'le',
  '??': 'default',
  '!': 'not',
};
export const BINARY: Record<string, (a: never, b: never) => unknown> = {
  '+': (a: number, b: number) => a + b,
  '-': (a: number, b: number) => a - b,
  '*': (a: number, b: number) => a * b,
  '/': (a: number, b: number) => a / b,
  '%': (a: number, b: number) => a % b,
  '**': (a: number, b: number) => a ** b,
  '==': (a: unknown, b: unknown) => a === b,
  '===': (a: unknown, b: unknown) => a === b,
  '!=': (a: unknown, b: unknown) => a !== b,
  '!==': (a: unknown, b: unknown) => a !== b,
  '>': (a: number, b: number) => a > b,
  '>=': (a: number, b: number) => a >= b,
  '<': (a: number, b: number) => a < b,
  '<=': (a: number, b: number) => a <= b,
};
export const GLOBALS = new Map<string, unknown>([
  ['Date', Date],
  ['Math', Math],
  ['JSON', JSON],
  ['Array', Array],
  ['Object', Object],
  ['Number', Number],
  ['String', String],
  ['undefined', undefined],
  ['Infinity', Infinity],
  ['NaN', NaN],
]);
export const FORBIDDEN_PROPERTIES = new Set(['constructor', '__proto__', 'prototype']);
const ESCAPES: Record<string, string> = { n: '\n', t: '\t', r: '\r', b: '\b', f: '\f', v: '\v', 0: '\0', '\n': '' };

export const unescape = (text: string): string =>
  text.replace(
    /\\(u\{([\da-f]+)\}|u([\da-f]{4})|x([\da-f]{2})|[^])/gi,
    (_, one: string, long?: string, four?: string, two?: string) => {
      const code = long ?? four ?? two;
      return code === undefined ? (ESCAPES[one] ?? one) : String.fromCodePoint(parseInt(code, 16));
    },
  );
