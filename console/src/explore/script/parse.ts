// Parses a script whole, and refuses unsupported syntax and unknown names before any of it runs.
import { parse } from '@babel/parser';
import type { Node, Program } from '@babel/types';
import { GLOBALS } from './builtins';
import { SourceError, errorAt } from './source';

export interface ParsedScript {
  program: Program;
  /** The variables that are read, other than to print them. */
  usedNames: Set<string>;
  /** The callbacks of `run`, and whether each is called. The others have no effect on the script or the database. */
  callbacks: Map<Node, boolean>;
}

const SUPPORTED = new RegExp(
  `^(${[
    'Program|Identifier|VariableDeclarator|CatchClause|ObjectProperty|(Spread|Rest|Template)Element',
    '(Expression|Block|Empty|If|For|ForOf|ForIn|While|DoWhile|Break|Continue|Return|Throw|Try)Statement',
    '(Variable|Function|Import|TSInterface|TSTypeAlias)Declaration',
    '(Numeric|String|Boolean|Null|RegExp|Template)Literal',
    '(Array|Object|Assignment)Pattern',
    '(Array|Object|(Arrow)?Function|(Optional)?(Call|Member)|New|Await|TS(As|NonNull|Satisfies))Expression',
    '(Unary|Update|Binary|Logical|Conditional|Assignment)Expression',
  ].join('|')})$`,
);
const UNSUPPORTED = 'Explore does not support this JavaScript syntax.';
const REMEDIES = new Map([
  ['SequenceExpression', 'Write […] for an array, or `;` between queries.'],
  ['LabeledStatement', 'Labels are not supported. Write r.expr({…}) for an object.'],
]);
const NOT_CODE = /^(typeAnnotation|typeParameters|typeArguments|returnType|directives)$/;
/** Only strict mode reserves names such as `package` and forbids `07`, and several pasted queries often declare the same name. */
const TOLERATED = /^(UnexpectedReservedWord|StrictEvalArgumentsBinding|StrictOctalLiteral|VarRedeclaration)$/;
const CONNECTION = /^(this\.|self\.)?\w+$/;

/** The name in `a.name(…)`. */
export function methodOf(node: Node): string | undefined {
  if (node.type !== 'CallExpression' || node.callee.type !== 'MemberExpression' || node.callee.computed) return;
  return node.callee.property.type === 'Identifier' ? node.callee.property.name : undefined;
}

export const receiverOf = (node: Node): string | undefined =>
  node.type === 'CallExpression' && node.callee.type === 'MemberExpression' && node.callee.object.type === 'Identifier'
    ? node.callee.object.name
    : undefined;

/** The subnodes that are code: neither types nor the names of properties. */
export function children(node: Node): Node[] {
  if (/^(Import|TS\w+)Declaration$/.test(node.type)) return [];
  const isNamed = 'computed' in node && !node.computed;
  return Object.entries(node)
    .filter(([key]) => !NOT_CODE.test(key) && !(isNamed && (key === 'key' || key === 'property')))
    .flatMap(([, value]) => value as Node)
    .filter(value => typeof value?.type === 'string');
}

export const descendants = (node: Node): Node[] => [node, ...children(node).flatMap(descendants)];

/** The identifiers that a declaration, a function, an assignment or a pattern binds. */
export function bindings(node: Node | null | undefined): (Node & { type: 'Identifier' })[] {
  switch (node?.type) {
    case 'Identifier':
      return [node];
    case 'VariableDeclarator':
      return bindings(node.id);
    case 'AssignmentPattern':
    case 'AssignmentExpression':
    case 'ForOfStatement':
    case 'ForInStatement':
      return bindings(node.left);
    case 'ObjectPattern':
      return node.properties.flatMap(one => bindings(one.type === 'RestElement' ? one : one.value));
    case 'CatchClause':
      return bindings(node.param);
    case 'FunctionDeclaration':
    case 'FunctionExpression':
    case 'ArrowFunctionExpression':
      return children(node).flatMap(one => (one === node.body ? [] : bindings(one)));
    case 'VariableDeclaration':
    case 'ArrayPattern':
    case 'RestElement':
      return children(node).flatMap(bindings);
    default:
      return [];
  }
}

const isCallback = (node: Node): boolean =>
  node.type === 'Identifier' ? /callback$|^(cb|done|next)$/i.test(node.name) : node.type.endsWith('FunctionExpression');

function rootOf(node: Node): Node {
  if (node.type === 'MemberExpression') return rootOf(node.object);
  return node.type === 'CallExpression' ? rootOf(node.callee) : node;
}

/**
 * Whether a callback serves only the program that it was copied from: it runs no query, and uses no variable of the
 * script, or only passes their values to that program.
 */
function isForeign(callback: Node, declared: Set<string>): boolean {
  const nodes = descendants(callback);
  const locals = nodes.filter(node => !/^Assignment|^Identifier/.test(node.type)).flatMap(bindings);
  const nameOf = (node: Node): string[] =>
    node.type === 'Identifier' && !locals.some(local => local.name === node.name) ? [node.name] : [];
  const names = nodes.flatMap(nameOf);
  const affected = nodes
    .flatMap(node => (/^(Call|Assignment|Update)Expression$/.test(node.type) ? children(node).slice(0, 1) : []))
    .flatMap(node => (node.type.endsWith('Pattern') ? bindings(node) : [rootOf(node)]))
    .flatMap(nameOf);
  if (nodes.some(node => methodOf(node) === 'run')) return false;
  return !(names.every(name => isKnown(name, declared)) ? names : affected).some(name => declared.has(name));
}

const isKnown = (name: string, declared: Set<string>): boolean =>
  declared.has(name) || GLOBALS.has(name) || name === 'console';

/** The name that a declaration gives to a function. */
function functionName(node: Node): string | undefined {
  const isFunction = node.type === 'VariableDeclarator' && node.init?.type.endsWith('FunctionExpression');
  return isFunction || node.type === 'FunctionDeclaration' ? bindings(node.id)[0]?.name : undefined;
}

/** Whether a callback of `run` only prints the result, which Explore shows anyway. */
function onlyPrints(node: Node): boolean {
  const isPrinting = /^(console|JSON)$/.test(receiverOf(node) ?? '') || /^(toArray|each)$/.test(methodOf(node) ?? '');
  return (isPrinting || !/(Call|Assignment|Update)Expression$/.test(node.type)) && children(node).every(onlyPrints);
}

function parseProgram(text: string): Program {
  try {
    const { program, errors } = parse(text, {
      sourceType: 'module',
      plugins: ['typescript'],
      attachComment: false,
      errorRecovery: true,
    });
    for (const error of errors ?? []) if (!TOLERATED.test(error.reasonCode)) throw error;
    const last = program.directives.at(-1); // a text that is only a string is a value
    if (last && !program.body.length) {
      const expression = {
        ...last.value,
        type: 'StringLiteral',
        value: last.value.extra!.expressionValue as string,
      } as const;
      program.body = [{ type: 'ExpressionStatement', expression, start: last.start, end: last.end }];
    }
    return program;
  } catch (error) {
    if (!(error instanceof SyntaxError)) throw error;
    const from = Math.max(0, Math.min((error as { pos?: number }).pos ?? 0, text.length - 1));
    const reason = /\blambda\s*$/.test(text.slice(0, from))
      ? 'Write `row => …` in place of `lambda row: …`'
      : error.message.replace(/\.? \(\d+:\d+\)$/, '');
    throw new SourceError(`Syntax error. ${reason}.`, from, from + 1);
  }
}

/** Throws SourceError. */
export function parseScript(text: string): ParsedScript {
  const script = { program: parseProgram(text), usedNames: new Set<string>(), callbacks: new Map<Node, boolean>() };
  const declared = new Set(['r', 'conn']);
  const callbacks: Node[] = [];
  const targets = new Set<Node>();
  const references = new Map<string, Node>();
  /** The code of each named function, until the script refers to it. An unused function cannot fail. */
  const functions = new Map<string | undefined, Node[]>(
    descendants(script.program).map(node => [functionName(node), []]),
  );
  const isFunctionName = (node: Node): boolean => node.type === 'Identifier' && functions.has(node.name);

  function visit(node: Node, isPrinted: boolean): void {
    if (!SUPPORTED.test(node.type) || ('generator' in node && node.generator))
      throw errorAt(node, REMEDIES.get(node.type) ?? UNSUPPORTED);
    if (node.type === 'ImportDeclaration' && !/^rethinkdb(-ts|dash)?$/.test(node.source.value))
      throw errorAt(node, 'Explore cannot import modules.');
    if (receiverOf(node) === 'r' && methodOf(node)?.startsWith('connect'))
      throw errorAt(node, 'Remove this statement: `conn` is connected to this server, and to the database below.');
    if (node.type === 'NumericLiteral' && /^0\d+$/.test(`${node.extra!.raw}`) && Number(node.extra!.raw) !== node.value)
      throw errorAt(node, `With its leading zero, this is the octal number ${node.value}. Remove the zero.`);
    if (node.type === 'Identifier') {
      if (targets.has(node)) return;
      if (!references.has(node.name)) references.set(node.name, node);
      if (!isPrinted) script.usedNames.add(node.name);
      for (const part of functions.get(node.name)?.splice(0) ?? []) visit(part, false);
      return;
    }
    for (const target of bindings(node)) {
      targets.add(target);
      declared.add(target.name);
    }
    let parts = children(node);
    const name = functionName(node);
    if (name && !references.has(name)) functions.get(name)!.push(...parts.splice(0));
    if (node.type === 'CallExpression') isPrinted = receiverOf(node) === 'console';
    if (node.type === 'AwaitExpression') isPrinted = false;
    if (node.type === 'CallExpression' && methodOf(node) === 'run') {
      const [first] = node.arguments; // a pasted query may call its connection anything
      parts = parts.filter(part => part !== first || !CONNECTION.test(text.slice(part.start!, part.end!)));
      const last = node.arguments.at(-1);
      if (last && (isCallback(last) || isFunctionName(last))) {
        callbacks.push(last);
        parts = parts.filter(part => part !== last);
      }
    }
    for (const part of parts) visit(part, isPrinted);
  }

  visit(script.program, false);
  for (const callback of callbacks) {
    const usesFunction = descendants(callback).some(isFunctionName);
    const prints = callback.type !== 'Identifier' && onlyPrints(callback);
    const isCalled = usesFunction || !(prints || isForeign(callback, declared));
    script.callbacks.set(callback, isCalled);
    if (isCalled) visit(callback, false);
  }
  for (const [name, node] of references)
    if (!isKnown(name, declared))
      throw errorAt(node, `\`${name}\` is not defined${name in globalThis ? ' in Explore' : ''}.`);
  return script;
}
