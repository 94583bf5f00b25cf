// Calls of the script's own functions, of ReQL terms, of `run` and of JavaScript's library.
import type * as js from '@babel/types';
import { Keywords, type Raw, type Term, isPlain, isTerm, letters } from '../../reql/terms';
import { type Callable, STORE_ARGUMENTS, callBuiltin } from './builtins';
import { type Context, Pending, type Steps } from './context';
import {
  SKIPPED,
  bindList,
  evaluate,
  evaluateLink,
  evaluateOrPending,
  isOptional,
  isSkipped,
  items,
  keyOf,
  property,
  settle,
} from './expressions';
import { descendants, methodOf, receiverOf } from './parse';
import { Scope } from './scope';
import { Thrown, at, errorAt } from './source';
import { hoistVariables, runBlock } from './statements';

type Call = js.CallExpression | js.OptionalCallExpression;
type FunctionNode = js.FunctionDeclaration | js.FunctionExpression | js.ArrowFunctionExpression;

const RUN_OPTIONS = [
  'array_limit',
  'at',
  'atomic',
  'durability',
  'idempotency_key',
  'query_label',
  'read_mode',
  'tags',
];
/** The `conn` of a script. */
export const CONNECTION = Object.freeze({ close: () => undefined });

const bodies = new WeakMap<object, (args: unknown[]) => Steps>();

const runners = new WeakSet<object>();
const syntax = new WeakMap<js.Node, js.Node[]>();

function partsOf(node: js.Node): js.Node[] {
  if (!syntax.has(node)) syntax.set(node, descendants(node));
  return syntax.get(node)!;
}

/** The variables that some code may run, as in `dryRun ? write : write.run(conn)`, or passes to a function that does. */
function variablesRun(body: js.Node, scope: Scope): string[] {
  return partsOf(body).flatMap(part => {
    if (methodOf(part) === 'run') return receiverOf(part) ?? [];
    const isPassed =
      part.type === 'CallExpression' &&
      part.callee.type === 'Identifier' &&
      runners.has(scope.peek(part.callee.name) as object);
    const operands = isPassed ? part.arguments : part.type === 'AwaitExpression' ? [part.argument] : [];
    return operands.flatMap(operand => (operand.type === 'Identifier' ? operand.name : []));
  });
}

/** Withholds each write that the chosen branch yields or assigns, if only the other branch would run it. */
export function withholdSkipped(context: Context, chosen: js.Node, other: js.Node, scope: Scope): void {
  const assigned = partsOf(chosen).flatMap(part => (part.type === 'AssignmentExpression' ? [part.right] : []));
  const run = variablesRun(other, scope);
  for (const value of [chosen, ...assigned])
    if (value.type === 'Identifier' && run.includes(value.name)) context.writes.withhold(scope.peek(value.name));
}

/** Returns a function that ReQL and the library can call too, though it cannot run a query for them. */
export function closure(context: Context, node: FunctionNode, outer: Scope): Callable {
  function* run(args: unknown[]): Steps {
    context.countStep(node);
    const scope = new Scope(outer);
    if (node.type === 'FunctionExpression' && node.id) scope.declare(node.id.name, callback);
    hoistVariables(node.body, scope);
    yield* bindList(context, node.params, args, scope, 'let');
    const jump = node.body.type === 'BlockStatement' ? yield* runBlock(context, node.body.body, scope) : undefined;
    const value =
      node.body.type === 'BlockStatement' ? jump?.value : yield* evaluateOrPending(context, node.body, scope);
    const visible = jump?.scope ?? scope;
    if (isTerm(value) && variablesRun(node.body, visible).some(name => visible.peek(name) === value))
      context.writes.withhold(value);
    return value;
  }

  function* body(args: unknown[]): Steps {
    if (!node.async) return yield* run(args);
    return new Pending(function* (isUsed) {
      return yield* settle(context, node, yield* run(args), isUsed);
    });
  }

  function callback(...args: unknown[]): unknown {
    const { done, value } = body(args).next();
    if (done && !(value instanceof Pending)) return value;
    throw errorAt(node, 'A callback cannot run a query. In ReQL, return the query; in JavaScript, use `for (… of …)`.');
  }

  bodies.set(callback, body);
  if (variablesRun(node.body, outer).length) runners.add(callback);
  const length = node.params.findIndex(param => /^(AssignmentPattern|RestElement)$/.test(param.type));
  return Object.defineProperty(callback, 'length', { value: length < 0 ? node.params.length : length });
}

function* apply(context: Context, node: js.Node, called: unknown, self: unknown, args: unknown[]): Steps {
  if (typeof called !== 'function') throw errorAt(node, 'This is not a function.');
  const body = bodies.get(called);
  if (body) return yield* body(args);
  if (isTerm(called) || called === context.r || called === context.log) return at(node, () => called(...args));
  if (STORE_ARGUMENTS.has(called)) context.writes.store(args);
  return at(node, () => callBuiltin(called as Callable, self, args));
}

/** Python's keyword arguments become one last item. */
function* reqlArguments(context: Context, nodes: js.Node[], scope: Scope): Steps<unknown[]> {
  const first = nodes.findIndex(node => node.type === 'AssignmentExpression');
  if (first < 0) return yield* items(context, nodes, scope);
  const positional = yield* items(context, nodes.slice(0, first), scope);
  const keywords = new Keywords();
  for (const node of nodes.slice(first)) {
    if (node.type !== 'AssignmentExpression' || node.operator !== '=' || node.left.type !== 'Identifier')
      throw errorAt(node, 'An argument cannot follow a keyword argument.');
    if (keywords.values.has(node.left.name)) throw errorAt(node, `\`${node.left.name}\` is given twice.`);
    keywords.values.set(node.left.name, yield* evaluate(context, node.right, scope));
  }
  return [...positional, keywords];
}

/** Whether the first argument of `run` names the connection of the program that the query was copied from. */
function isForeignConnection(node: js.Node | undefined, scope: Scope): boolean {
  if (node?.type === 'MemberExpression') return isForeignConnection(node.object, scope);
  return node?.type === 'ThisExpression' || (node?.type === 'Identifier' && !scope.has(node.name));
}

function* runOptions(context: Context, node: Call, scope: Scope): Steps<Record<string, Raw>> {
  const args = node.arguments.slice(isForeignConnection(node.arguments[0], scope) ? 1 : 0);
  if (context.script.callbacks.has(args.at(-1)!)) args.pop();
  const options: Record<string, Raw> = {};
  for (const value of yield* reqlArguments(context, args, scope)) {
    if (value === CONNECTION) continue;
    if (!(value instanceof Keywords || isPlain(value)))
      throw errorAt(node, '`run` takes `conn`, options and a callback.');
    for (const [key, item] of value instanceof Keywords ? value.values : Object.entries(value)) {
      const name = RUN_OPTIONS.find(option => letters(option) === letters(key));
      if (!name) throw errorAt(node, `Run options are not supported, other than ${RUN_OPTIONS.join(', ')}.`);
      options[name] = at(node, () => context.r.expr(item).raw);
    }
  }
  return options;
}

/** `promise.then(onResult, onError)`. */
const then = (context: Context, node: Call, promise: Pending, [onResult, onError]: unknown[]): Pending =>
  new Pending(function* (isUsed) {
    let handler = onResult,
      value;
    try {
      value = yield* promise.settle(isUsed || Boolean(onResult));
    } catch (error) {
      if (!onError || !(error instanceof Thrown)) throw error;
      [handler, value] = [onError, error.value];
    }
    if (!handler) return value;
    return yield* settle(context, node, yield* apply(context, node, handler, undefined, [value]), isUsed);
  });

/** Calls back at once, so that the queries of a script run in the order of its text. */
function* callBack(context: Context, node: Call, callback: unknown, args: unknown[]): Steps {
  const value = yield* apply(context, node, callback, undefined, args);
  return value instanceof Pending ? yield* value.settle(false) : value;
}

/** `cursor.toArray(callback)` and `cursor.each(callback, onFinished)`. An array stands for the cursor. */
function* readCursor(context: Context, node: Call, rows: unknown[], key: string, callbacks: unknown[]): Steps {
  const [callback, onFinished] = callbacks;
  if (key === 'toArray' && !callback) return rows;
  for (const item of key === 'toArray' ? [rows] : rows)
    if ((yield* callBack(context, node, callback, [null, item])) === false) break;
  if (onFinished) yield* callBack(context, node, onFinished, []);
}

/** A query that fails is an exception even with a callback, which might ignore its first argument. */
function* runQuery(context: Context, node: Call, term: Term, scope: Scope): Steps<Pending> {
  const options = yield* runOptions(context, node, scope);
  const last = node.arguments.at(-1)!;
  if (!context.script.callbacks.get(last))
    return new Pending(
      isUsed => context.query(term, node, isUsed, options),
      true,
      Object.keys(options).length ? undefined : term,
    );
  const callback = yield* evaluate(context, last, scope);
  return new Pending(function* () {
    yield* callBack(context, node, callback, [null, yield* context.query(term, node, true, options)]);
  }, true);
}

export function* call(context: Context, node: Call, scope: Scope): Steps {
  const { callee } = node;
  let self: unknown, called: unknown;
  if (callee.type === 'MemberExpression' || callee.type === 'OptionalMemberExpression') {
    const of = (self = yield* evaluateLink(context, callee.object, scope));
    if (isSkipped(callee, of)) return SKIPPED;
    const key = yield* keyOf(context, callee, scope);
    if (of instanceof Pending && (key === 'then' || key === 'catch')) {
      const handlers = yield* items(context, node.arguments, scope);
      return then(context, node, of, key === 'then' ? handlers : [undefined, ...handlers]);
    }
    if (Array.isArray(of) && (key === 'toArray' || key === 'each'))
      return yield* readCursor(context, node, of, key, yield* items(context, node.arguments, scope));
    if (isTerm(of) && callee.computed) called = at(callee, () => of(key));
    else if (isTerm(of) && key === 'run') return yield* runQuery(context, node, of, scope);
    else {
      const method = (called = property(context, callee, of, key));
      if (typeof method !== 'function' && !isOptional(node)) throw errorAt(callee, `\`${key}\` is not a function.`);
      if (isTerm(of) || of === context.r) {
        const args = yield* reqlArguments(context, node.arguments, scope);
        return at(callee.property, () => (method as Callable)(...args));
      }
    }
  } else called = yield* evaluateLink(context, callee, scope);
  if (isSkipped(node, called)) return SKIPPED;
  return yield* apply(context, node, called, self, yield* items(context, node.arguments, scope));
}
