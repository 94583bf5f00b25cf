// The JavaScript operators and string escapes that the interpreter supports.
import { isTerm } from '../../reql/terms';

/** The ReQL term that corresponds to each operator. */
const OPERATORS: Record<string, string> = {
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
const BINARY: Record<string, (a: never, b: never) => unknown> = {
  '+': (a: number, b: number) => a + b,
  '-': (a: number, b: number) => a - b,
  '*': (a: number, b: number) => a * b,
  '/': (a: number, b: number) => a / b,
  '%': (a: number, b: number) => a % b,
  '**': (a: number, b: number) => a ** b,
  '==': (a: unknown, b: unknown) => a == b,
  '===': (a: unknown, b: unknown) => a === b,
  '!=': (a: unknown, b: unknown) => a != b,
  '!==': (a: unknown, b: unknown) => a !== b,
  '>': (a: number, b: number) => a > b,
  '>=': (a: number, b: number) => a >= b,
  '<': (a: number, b: number) => a < b,
  '<=': (a: number, b: number) => a <= b,
  in: (a: string, b: object) => a in b,
};

/** Whether an operator means the same for these operands in JavaScript, Python and Ruby: `[1] + [2]` does not. */
function isPortable(sign: string, operands: unknown[]): boolean {
  const [a, b] = operands;
  if (sign === 'in') return !Array.isArray(b);
  if ((sign === '==' || sign === '!=') && a == b && a !== b) return a === null || b === null;
  if (['==', '===', '!=', '!=='].includes(sign)) return operands.some(one => one === null || typeof one !== 'object');
  const allowsText = sign === '+' || /^[<>]/.test(sign);
  return operands.every(
    one => typeof one === 'number' || (one instanceof Date && sign !== '+') || (allowsText && typeof one === 'string'),
  );
}

export function refuseTerms(sign: string, ...operands: unknown[]): void {
  if (!operands.some(isTerm)) return;
  const name = OPERATORS[sign];
  throw new Error(`\`${sign}\` cannot be applied to a ReQL term${name ? `: write .${name}(…) instead` : ''}.`);
}

export function binary(sign: string, left: unknown, right: unknown): unknown {
  refuseTerms(sign, left, right);
  const compute = BINARY[sign];
  if (!compute) throw new Error(`Explore does not support \`${sign}\`.`);
  if (!isPortable(sign, [left, right])) throw new Error(`\`${sign}\` cannot be applied to these values.`);
  return compute(left as never, right as never);
}

export function unary(sign: string, value: unknown): unknown {
  refuseTerms(sign, value);
  if (sign === '-') return -(value as number);
  if (sign === '+') return Number(value);
  if (sign === '!') return !value;
  if (sign === 'typeof') return typeof value;
  throw new Error(`Explore does not support \`${sign}\`.`);
}

/** Throws on an escape such as `\d`, whose backslash JavaScript drops and Python keeps. */
export function checkEscapes(text: string): void {
  for (const [escape] of text.matchAll(/\\[^]/g))
    if (!'ntrbfv0ux\n\\\'"`/'.includes(escape[1]!))
      throw new Error(`\`${escape}\` is not an escape sequence. For a backslash, write \`\\${escape}\`.`);
}
