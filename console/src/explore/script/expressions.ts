// Evaluates expressions.
//
// Queries are pasted from programs in other languages too. Text that is also valid JavaScript must mean what it meant
// there (keyword arguments, `row["field"]`), or be refused (tuples, operators on terms).
import type * as js from '@babel/types';
import { isPlain, isTerm } from '../../reql/terms';
import { CONSTRUCTORS, FORBIDDEN_PROPERTY, GLOBALS, termsIn } from './builtins';
import { call, closure, withholdSkipped } from './calls';
import { type Context, Pending, type Steps } from './context';
import { binary, checkEscapes, refuseTerms, unary } from './operators';
import type { Scope } from './scope';
import { at, errorAt } from './source';

/** The value of the rest of a chain whose `?.` has met null. */
export const SKIPPED = Symbol('skipped');

/** Whether a link of a chain is written with `?.`. */
export const isOptional = (link: js.Node): boolean => 'optional' in link && link.optional === true;

export const isSkipped = (link: js.Node, value: unknown): boolean =>
  value === SKIPPED || (isOptional(link) && (value === null || value === undefined));

export function* evaluate(context: Context, node: js.Node, scope: Scope): Steps {
  return refusePending(node, yield* evaluateOrPending(context, node, scope));
}

export function* evaluateOrPending(context: Context, node: js.Node, scope: Scope): Steps {
  const value = yield* evaluateLink(context, node, scope);
  return value === SKIPPED ? undefined : value;
}

export function refusePending(node: js.Node, value: unknown): unknown {
  if (value instanceof Pending)
    throw errorAt(node, 'The result of `.run(…)` or of an async function is a promise. Put `await` before it.');
  return value;
}

export function* condition(context: Context, node: js.Node, scope: Scope): Steps<boolean> {
  const value = yield* evaluate(context, node, scope);
  if (isTerm(value))
    throw errorAt(node, 'A ReQL term cannot be a condition; use r.branch(test, then, else), or await its result.');
  return Boolean(value);
}

/** Awaiting a term runs it, as in rethinkdbdash. */
export function* settle(context: Context, node: js.Node, value: unknown, isUsed: boolean): Steps {
  if (value instanceof Pending) return yield* value.settle(isUsed);
  return isTerm(value) && !context.writes.isWithheld(value) ? yield* context.query(value, node, isUsed) : value;
}

export function iterable(node: js.Node, value: unknown): Iterable<unknown> {
  if (isTerm(value)) throw errorAt(node, 'JavaScript cannot iterate over a ReQL term: await its result first.');
  if (!(Symbol.iterator in Object(value))) throw errorAt(node, 'This is not an array.');
  return value as Iterable<unknown>;
}

export function fieldsOf(node: js.Node, value: unknown): Record<string, unknown> {
  if (isTerm(value)) throw errorAt(node, 'JavaScript cannot see the fields of a ReQL term: use ("name") or .merge(…).');
  return { ...(value as object) };
}

export function* items(context: Context, nodes: (js.Node | null)[], scope: Scope): Steps<unknown[]> {
  const found: unknown[] = [];
  for (const node of nodes) {
    if (node?.type !== 'SpreadElement') found.push(node ? yield* evaluate(context, node, scope) : undefined);
    else for (const item of iterable(node, yield* evaluate(context, node.argument, scope))) found.push(item);
  }
  return found;
}

type Keyed = js.MemberExpression | js.OptionalMemberExpression | js.ObjectProperty;

export function* keyOf(context: Context, node: Keyed, scope: Scope): Steps {
  const key = node.type === 'ObjectProperty' ? node.key : node.property;
  return !node.computed && key.type === 'Identifier' ? key.name : yield* evaluate(context, key, scope);
}

function nameOf(node: js.Node, key: unknown): string {
  if (isTerm(key)) throw errorAt(node, 'A ReQL term cannot index a plain value: use r.expr(…)(…) or r.object(…).');
  return String(key);
}

export function property(context: Context, node: js.Node, object: unknown, key: unknown): unknown {
  const name = nameOf(node, key);
  if (FORBIDDEN_PROPERTY.test(name)) throw errorAt(node, `\`${name}\` is not allowed.`);
  if (object === undefined || object === null) throw errorAt(node, `Cannot read \`${name}\` of null or undefined.`);
  context.writes.read(object, name);
  return (refusePending(node, object) as Record<string, unknown>)[name];
}

const define = (object: object, name: string, value: unknown): unknown =>
  Object.defineProperty(object, name, { value, enumerable: true, configurable: true, writable: true });

/** Assigns to a name or a pattern. kind: `let` and `const` declare the names in `scope`. */
export function* bind(context: Context, target: js.Node, value: unknown, scope: Scope, kind = 'var'): Steps<void> {
  if (target.type === 'Identifier' && kind !== 'var') {
    context.writes.store(value, target.name);
    scope.declare(target.name, value, kind === 'const');
  } else if (target.type === 'AssignmentPattern') {
    const chosen = value === undefined ? yield* evaluate(context, target.right, scope) : value;
    yield* bind(context, target.left, chosen, scope, kind);
  } else if (target.type === 'ArrayPattern') {
    yield* bindList(context, target.elements, [...iterable(target, value)], scope, kind);
  } else if (target.type === 'ObjectPattern') {
    const rest = fieldsOf(target, value);
    for (const part of target.properties) {
      if (part.type === 'RestElement') return yield* bind(context, part.argument, rest, scope, kind);
      const name = nameOf(part, yield* keyOf(context, part, scope));
      delete rest[name];
      yield* bind(context, part.value, property(context, part, value, name), scope, kind);
    }
  } else (yield* reference(context, target, scope)).set(value);
}

export function* bindList(
  context: Context,
  targets: (js.Node | null)[],
  values: unknown[],
  scope: Scope,
  kind: string,
): Steps<void> {
  for (const [position, target] of targets.entries()) {
    if (target?.type === 'RestElement') yield* bind(context, target.argument, values.slice(position), scope, kind);
    else if (target) yield* bind(context, target, values[position], scope, kind);
  }
}

interface Reference {
  get: () => unknown;
  set: (value: unknown) => void;
  remove?: () => boolean;
}

function* reference(context: Context, node: js.Node, scope: Scope): Steps<Reference> {
  if (node.type === 'Identifier')
    return {
      get: () => scope.get(node),
      set(value) {
        context.writes.store(value, node.name);
        scope.set(node, value);
      },
    };
  if (node.type !== 'MemberExpression') throw errorAt(node, 'Only a variable or a property can be changed.');
  const object = yield* evaluate(context, node.object, scope);
  const name = nameOf(node, yield* keyOf(context, node, scope));
  if (!(isPlain(object) || Array.isArray(object)) || [...GLOBALS.values()].includes(object))
    throw errorAt(node, 'Only plain objects and arrays can be changed. In a query, use .merge(…) or .without(…).');
  return {
    get: () => property(context, node, object, name),
    set(value) {
      context.writes.store(value);
      at(node, () => (Object.hasOwn(object, name) ? Reflect.set(object, name, value) : define(object, name, value)));
    },
    remove: () => Reflect.deleteProperty(object, name),
  };
}

function* logical(context: Context, sign: string, left: unknown, right: js.Node, scope: Scope): Steps {
  at(right, () => refuseTerms(sign, left));
  if (sign === '&&' ? !left : sign === '||' ? left : left !== null && left !== undefined) return left;
  const value = yield* evaluate(context, right, scope);
  at(right, () => refuseTerms(sign, value));
  return value;
}

export function* assign(context: Context, node: js.AssignmentExpression, scope: Scope): Steps<void> {
  if (node.left.type.endsWith('Pattern'))
    return yield* bind(context, node.left, yield* evaluate(context, node.right, scope), scope);
  const target = yield* reference(context, node.left, scope);
  const sign = node.operator.slice(0, -1);
  if (['&&', '||', '??'].includes(sign))
    return target.set(yield* logical(context, sign, target.get(), node.right, scope));
  const old = sign && target.get();
  const value = yield* evaluate(context, node.right, scope);
  target.set(sign ? at(node, () => binary(sign, old, value)) : value);
}

function* object(context: Context, node: js.ObjectExpression, scope: Scope): Steps {
  const result = {};
  for (const part of node.properties as (js.ObjectProperty | js.SpreadElement)[]) {
    if (part.type === 'ObjectProperty')
      define(result, nameOf(part, yield* keyOf(context, part, scope)), yield* evaluate(context, part.value, scope));
    else
      for (const field of Object.entries(fieldsOf(part, yield* evaluate(context, part.argument, scope))))
        define(result, ...field);
  }
  return result;
}

function* template(context: Context, node: js.TemplateLiteral, scope: Scope): Steps {
  const values = yield* items(context, node.expressions, scope);
  if (termsIn(values).length) throw errorAt(node, 'A ReQL term cannot be interpolated into a string: use .add(…).');
  for (const part of node.quasis) at(part, () => checkEscapes(part.value.raw.replaceAll('\\${', '')));
  return String.raw({ raw: node.quasis.map(part => part.value.cooked!) }, ...values);
}

/** Evaluates a link of a chain of members and calls, which may be SKIPPED or Pending. */
export function* evaluateLink(context: Context, node: js.Node, scope: Scope): Steps {
  switch (node.type) {
    case 'Identifier':
      return scope.get(node);
    case 'NumericLiteral':
    case 'BooleanLiteral':
      return node.value;
    case 'StringLiteral':
      at(node, () => checkEscapes(node.extra!.raw as string));
      return node.value;
    case 'NullLiteral':
      return null;
    case 'RegExpLiteral':
      return at(node, () => new RegExp(node.pattern, node.flags));
    case 'TemplateLiteral':
      return yield* template(context, node, scope);
    case 'ArrayExpression':
      return yield* items(context, node.elements, scope);
    case 'ObjectExpression':
      return yield* object(context, node, scope);
    case 'ArrowFunctionExpression':
    case 'FunctionExpression':
      return closure(context, node, scope);
    case 'TSAsExpression':
    case 'TSNonNullExpression':
    case 'TSSatisfiesExpression':
      return yield* evaluateLink(context, node.expression, scope);
    case 'AwaitExpression':
      return yield* settle(context, node, yield* evaluateOrPending(context, node.argument, scope), true);
    case 'CallExpression':
    case 'OptionalCallExpression': {
      const value = yield* call(context, node, scope);
      context.writes.add(value, node);
      return context.positions.record(value, node);
    }
    case 'MemberExpression':
    case 'OptionalMemberExpression': {
      const of = yield* evaluateLink(context, node.object, scope);
      if (isSkipped(node, of)) return SKIPPED;
      const key = yield* keyOf(context, node, scope);
      if (isTerm(of) && !node.computed)
        throw errorAt(
          node,
          `Write ("${key}") for a field, or ${key === 'length' ? '.count() for the length' : `.${key}(…) for a term`}.`,
        );
      return context.positions.record(isTerm(of) ? at(node, () => of(key)) : property(context, node, of, key), node);
    }
    case 'NewExpression': {
      const kind = CONSTRUCTORS.get(yield* evaluate(context, node.callee, scope));
      if (!kind) throw errorAt(node, '`new` supports only Array, Buffer, Date, Error and RegExp.');
      const args = yield* items(context, node.arguments, scope);
      at(node, () => refuseTerms('new', ...args));
      return at(node, () => Reflect.construct(kind, args));
    }
    case 'UnaryExpression': {
      if (node.operator === 'delete') return (yield* reference(context, node.argument, scope)).remove!();
      const value = yield* evaluate(context, node.argument, scope);
      return at(node, () => unary(node.operator, value));
    }
    case 'UpdateExpression': {
      const target = yield* reference(context, node.argument, scope);
      const old = target.get();
      if (typeof old !== 'number') throw errorAt(node, `\`${node.operator}\` can only be applied to a number.`);
      target.set(node.operator === '++' ? old + 1 : old - 1);
      return node.prefix ? target.get() : old;
    }
    case 'BinaryExpression': {
      const [left, right] = yield* items(context, [node.left, node.right], scope);
      return at(node, () => binary(node.operator, left, right));
    }
    case 'LogicalExpression':
      return yield* logical(context, node.operator, yield* evaluate(context, node.left, scope), node.right, scope);
    case 'ConditionalExpression': {
      const isTrue = yield* condition(context, node.test, scope);
      const chosen = isTrue ? node.consequent : node.alternate;
      withholdSkipped(context, chosen, isTrue ? node.alternate : node.consequent, scope);
      return yield* evaluateOrPending(context, chosen, scope);
    }
    case 'AssignmentExpression':
      throw errorAt(node, 'An assignment must be a statement of its own: name = value. To compare, write .eq(…).');
    default:
      throw errorAt(node, 'Explore does not support this expression.');
  }
}
