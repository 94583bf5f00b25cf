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

/** Whether an operator means the same for these operands in JavaScript, Python and Ruby: `[1] + [2]` does not. */
export function isPortable(sign: string, operands: unknown[]): boolean {
  if (['==', '===', '!=', '!=='].includes(sign)) return operands.some(one => one === null || typeof one !== 'object');
  const allowsText = sign === '+' || /^[<>]/.test(sign);
  return operands.every(
    one => typeof one === 'number' || one instanceof Date || (allowsText && typeof one === 'string'),
  );
}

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
  ['True', true],
  ['False', false],
  ['None', null],
]);
export const FORBIDDEN_PROPERTIES = new Set(['constructor', '__proto__', 'prototype']);
const ESCAPES: Record<string, string> = { n: '\n', t: '\t', r: '\r', b: '\b', f: '\f', v: '\v', 0: '\0', '\n': '' };

const LITERAL_ESCAPES = '\\\'"`/';

/** Throws on an escape such as `\d`, whose backslash JavaScript drops and Python keeps. */
export const unescape = (text: string): string =>
  text.replace(
    /\\(u\{([\da-fA-F]+)\}|u([\da-fA-F]{4})|x([\da-fA-F]{2})|0\d|[^])/g,
    (all, one: string, long?: string, four?: string, two?: string) => {
      const code = long ?? four ?? two;
      if (code !== undefined) return String.fromCodePoint(parseInt(code, 16));
      const found = LITERAL_ESCAPES.includes(one) ? one : ESCAPES[one];
      if (found === undefined)
        throw new Error(`\`${all}\` is not an escape sequence. For a backslash, write \`\\${all}\`.`);
      return found;
    },
  );
