// Executes statements. A query that is a statement of its own runs, with or without `await` and `run`.
import type * as js from '@babel/types';
import { isTerm, isWrite } from '../../reql/terms';
import { GLOBALS, termsIn } from './builtins';
import { CONNECTION, closure, withholdSkipped } from './calls';
import { type Context, Pending, type Steps } from './context';
import {
  assign,
  bind,
  condition,
  evaluate,
  evaluateOrPending,
  fieldsOf,
  iterable,
  refusePending,
  settle,
} from './expressions';
import { bindings, children, methodOf } from './parse';
import { Scope, UNINITIALIZED } from './scope';
import { Thrown, errorAt } from './source';
import { subterms } from './trees';

/** How a statement has ended, unless normally. */
type Jump =
  { type: 'BreakStatement' | 'ContinueStatement' | 'ReturnStatement'; value?: unknown; scope?: Scope } | undefined;

/** These may return queries, but not in order to run them. Only reads at the end of a script run. */
const CONTAINER_METHODS = /^(pop|shift|splice|reverse|fill|assign)$/;

export function* runProgram(context: Context): Steps<void> {
  const { log, r, script } = context;
  const globals = new Scope();
  const own = { r, conn: CONNECTION, console: { log, info: log, warn: log, error: log } };
  for (const [name, value] of [...GLOBALS, ...Object.entries(own)]) globals.declare(name, value, true);
  hoistVariables(script.program, globals);
  yield* runBlock(context, script.program.body, globals);
  context.writes.finish();
}

/** Declares the `var` variables of a function's body. */
export function hoistVariables(node: js.Node, scope: Scope): void {
  if (node.type === 'VariableDeclaration' && node.kind === 'var')
    for (const { name } of bindings(node)) scope.declare(name, undefined);
  else if (/(Program|Statement|Clause)$/.test(node.type))
    for (const part of children(node)) hoistVariables(part, scope);
}

export function* runBlock(context: Context, statements: js.Statement[], outer: Scope): Steps<Jump> {
  const scope = new Scope(outer);
  for (const node of statements) {
    if (node.type === 'FunctionDeclaration') scope.declare(node.id!.name, closure(context, node, scope));
    else if (node.type === 'VariableDeclaration' && node.kind !== 'var')
      for (const { name } of bindings(node)) scope.declare(name, UNINITIALIZED);
  }
  for (const node of statements) {
    const jump = yield* run(context, node, scope);
    if (jump) return jump;
  }
}

/** An array that is a statement runs as one query, so its items may end with `.run(conn)`. */
function* statementValue(context: Context, node: js.Expression, scope: Scope): Steps {
  if (node.type !== 'ArrayExpression' || node.elements.some(item => !item || item.type === 'SpreadElement'))
    return yield* evaluateOrPending(context, node, scope);
  const values = [];
  for (const item of node.elements as js.Expression[]) {
    const value = yield* evaluateOrPending(context, item, scope);
    values.push((value instanceof Pending && value.term) || refusePending(item, value));
  }
  return values;
}

/** Whether an expression only names a stored query, as `up`, `await steps.up` and `up.run(conn)` do. */
function isVariable(node: js.Node): boolean {
  if (node.type === 'AwaitExpression') return isVariable(node.argument);
  if (node.type === 'MemberExpression') return isVariable(node.object);
  return node.type === 'CallExpression' && methodOf(node) === 'run'
    ? isVariable(node.callee)
    : node.type === 'Identifier';
}

/** isLast: it ends the script, so even a plain value is shown. */
function* runExpression(context: Context, node: js.Expression, scope: Scope, isLast = false): Steps<void> {
  if (node.type === 'AssignmentExpression') return yield* assign(context, node, scope);
  const isAwaited = node.type === 'AwaitExpression';
  const { sent } = context.writes;
  const value = yield* statementValue(context, isAwaited ? node.argument : node, scope);
  if (value instanceof Pending) {
    if (!isAwaited && !value.isQuery && !isLast)
      throw errorAt(node, 'Put `await` before this call, so that the following statements wait for it.');
    const result = yield* settle(context, node, value, false);
    if (isTerm(result)) context.writes.isHandled(result, sent);
    return;
  }
  if (node.type === 'UpdateExpression') return;
  if (CONTAINER_METHODS.test(methodOf(node) ?? '')) {
    const parts = termsIn(value).flatMap(term => subterms(term.raw));
    if (!isLast || !parts.length || parts.some(isWrite)) return;
  }
  const terms = [...new Set(termsIn(value))];
  const handled = terms.filter(term => context.writes.isHandled(term, sent));
  if (handled.length && (handled.length < terms.length || isVariable(node)))
    throw errorAt(node, 'This write comes from code that decides whether it runs. To run it, add .run(conn).');
  if (handled.length) return;
  if (terms.length || (isLast && value !== undefined)) yield* context.query(value, node, false);
}

function* declare(context: Context, node: js.VariableDeclaration, scope: Scope): Steps<void> {
  for (const { id, init } of node.declarations)
    if (init || node.kind !== 'var')
      yield* bind(context, id, init ? yield* evaluate(context, init, scope) : undefined, scope, node.kind);
}

function* runLoop(context: Context, node: js.ForStatement | js.While, outer: Scope): Steps<Jump> {
  const { init, update } = node as Partial<js.ForStatement>;
  let scope = new Scope(outer);
  if (init)
    yield* init.type === 'VariableDeclaration' ? declare(context, init, scope) : runExpression(context, init, scope);
  for (let skipsTest = node.type === 'DoWhileStatement'; ; skipsTest = false) {
    context.countStep(node);
    if (!skipsTest && node.test && !(yield* condition(context, node.test, scope))) return;
    const jump = yield* run(context, node.body, scope);
    if (jump?.type === 'BreakStatement') return;
    if (jump?.type === 'ReturnStatement') return jump;
    scope = scope.copy();
    if (update) yield* runExpression(context, update, scope);
  }
}

function* runForEach(context: Context, node: js.ForXStatement, outer: Scope): Steps<Jump> {
  const { left, right } = node;
  const value = yield* evaluate(context, right, outer);
  context.writes.store(value);
  for (const item of node.type === 'ForOfStatement' ? iterable(right, value) : Object.keys(fieldsOf(right, value))) {
    context.countStep(node);
    const scope = new Scope(outer);
    if (left.type === 'VariableDeclaration') yield* bind(context, left.declarations[0]!.id, item, scope, left.kind);
    else yield* bind(context, left, item, scope);
    const jump = yield* run(context, node.body, scope);
    if (jump?.type === 'BreakStatement') return;
    if (jump?.type === 'ReturnStatement') return jump;
  }
}

/** Returns an exception of the script. A refusal passes, and so skips `catch` and `finally`. */
function* attempt(steps: Steps<Jump>): Steps<Jump | Thrown> {
  try {
    return yield* steps;
  } catch (error) {
    if (error instanceof Thrown) return error;
    throw error;
  }
}

function* runTry(context: Context, { block, handler, finalizer }: js.TryStatement, outer: Scope): Steps<Jump> {
  let outcome = yield* attempt(run(context, block, outer));
  if (outcome instanceof Thrown && handler) {
    const scope = new Scope(outer);
    if (handler.param) yield* bind(context, handler.param, outcome.value, scope, 'let');
    outcome = yield* attempt(run(context, handler.body, scope));
  }
  if (finalizer) outcome = (yield* run(context, finalizer, outer)) ?? outcome;
  if (outcome instanceof Thrown) throw outcome;
  return outcome;
}

function* run(context: Context, node: js.Statement, scope: Scope): Steps<Jump> {
  switch (node.type) {
    case 'ExpressionStatement': {
      const isLast = node === context.script.program.body.at(-1);
      yield* context.writes.within(runExpression(context, node.expression, scope, isLast));
      return;
    }
    case 'VariableDeclaration':
      yield* context.writes.within(declare(context, node, scope));
      return;
    case 'BlockStatement':
      return yield* runBlock(context, node.body, scope);
    case 'IfStatement': {
      const isTrue = yield* condition(context, node.test, scope);
      const [chosen, other] = isTrue ? [node.consequent, node.alternate] : [node.alternate, node.consequent];
      if (chosen && other) withholdSkipped(context, chosen, other, scope);
      return chosen ? yield* run(context, chosen, scope) : undefined;
    }
    case 'ForStatement':
    case 'WhileStatement':
    case 'DoWhileStatement':
      return yield* runLoop(context, node, scope);
    case 'ForOfStatement':
    case 'ForInStatement':
      return yield* runForEach(context, node, scope);
    case 'TryStatement':
      return yield* runTry(context, node, scope);
    case 'BreakStatement':
    case 'ContinueStatement':
      return { type: node.type };
    case 'ReturnStatement':
      return {
        type: node.type,
        value: node.argument ? yield* evaluateOrPending(context, node.argument, scope) : undefined,
        scope,
      };
    case 'ThrowStatement':
      throw new Thrown(yield* evaluate(context, node.argument, scope), node.start!, node.end!);
    case 'FunctionDeclaration':
    case 'ImportDeclaration':
    case 'TSInterfaceDeclaration':
    case 'TSTypeAliasDeclaration':
    case 'EmptyStatement':
      return;
    default:
      throw errorAt(node, 'Explore does not support this statement.');
  }
}
