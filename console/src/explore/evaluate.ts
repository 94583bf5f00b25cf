// Evaluates a JavaScript expression that builds a query.
//
// Queries are pasted from programs in other languages. Text that is also valid JavaScript must mean what it meant there
// (keyword arguments, `row["field"]`), or be refused (tuples, operators on terms, run options).
import type { SyntaxNode } from '@lezer/common';
import { Keywords, type Term, isTerm } from '../reql/terms';
import { BINARY, FORBIDDEN_PROPERTIES, GLOBALS, OPERATORS, isPortable, unescape } from './operators';
import { type Source, children } from './source';

export type Scope = Map<string, unknown>;
export type Evaluate = (node: SyntaxNode, scope: Scope) => unknown;

const isAssignment = (target: SyntaxNode, sign: SyntaxNode): boolean =>
  target.name === 'VariableName' && sign.name === 'Equals';

/** run: executes the statements of a function body and returns its result. */
export function evaluator(
  source: Source,
  r: Term,
  run: (statements: SyntaxNode[], scope: Scope) => unknown,
): { evaluate: Evaluate; closure: Evaluate } {
  const { text, textOf, errorAt, withPosition, at } = source;

  function operator(node: SyntaxNode, sign: string, operands: unknown[]): void {
    if (!operands.some(isTerm)) return;
    const name = OPERATORS[sign];
    throw errorAt(
      node,
      name
        ? `\`${sign}\` cannot be applied to a ReQL term: write .${name}(…) instead.`
        : `\`${sign}\` cannot be applied to a ReQL term.`,
    );
  }

  function closure(node: SyntaxNode, scope: Scope): unknown {
    const parts = children(node);
    const list = parts.find(part => part.name === 'ParamList');
    const params = list ? children(list).filter(part => !/^[(),]$/.test(part.name)) : parts.slice(0, 1);
    for (const param of params)
      if (param.name !== 'VariableDefinition') throw errorAt(param, 'Parameters must be plain names.');
    const names = params.map(textOf),
      body = parts.at(-1)!;
    const write = (...given: unknown[]): unknown => {
      const inner: Scope = new Map(scope);
      names.forEach((name, position) => inner.set(name, given[position]));
      if (body.name !== 'Block') return evaluate(body, inner);
      return run(children(body), inner);
    };
    return Object.defineProperty(write, 'length', { value: names.length });
  }

  /** Returns the object of `a.b` or `a[b]`, the key, and whether it is in brackets. */
  function member(node: SyntaxNode, scope: Scope): [unknown, unknown, boolean] {
    const [object, , key] = children(node);
    const of = evaluate(object!, scope);
    return key!.name === 'PropertyName' ? [of, textOf(key!), false] : [of, evaluate(key!, scope), true];
  }

  function property(node: SyntaxNode, of: unknown, key: unknown): unknown {
    if (isTerm(key)) throw errorAt(node, 'A ReQL term cannot index a plain value: write r.expr(…) around the value.');
    const name = String(key);
    if (FORBIDDEN_PROPERTIES.has(name)) throw errorAt(node, `\`${name}\` is not allowed.`);
    if (of === undefined || of === null) throw errorAt(node, `Cannot read \`${name}\` of null or undefined.`);
    return (of as Record<string, unknown>)[name];
  }

  /** Evaluates the items of an array or an argument list. Keyword arguments become one last item. */
  function items(list: SyntaxNode, scope: Scope, allowsKeywords = false): unknown[] {
    const nodes = children(list).filter(part => !/^[()[\],]$/.test(part.name));
    const found: unknown[] = [];
    const keywords = new Keywords();
    nodes.forEach((item, position) => {
      if (item.name === 'Spread') return;
      const isSpread = nodes[position - 1]?.name === 'Spread';
      const [name, sign, value] = children(item);
      if (allowsKeywords && !isSpread && item.name === 'AssignmentExpression' && isAssignment(name!, sign!)) {
        if (keywords.values.has(textOf(name!))) throw errorAt(item, `\`${textOf(name!)}\` is given twice.`);
        keywords.values.set(textOf(name!), evaluate(value!, scope));
      } else if (keywords.values.size) throw errorAt(item, 'An argument cannot follow a keyword argument.');
      else if (isSpread) for (const one of evaluate(item, scope) as unknown[]) found.push(one);
      else found.push(evaluate(item, scope));
    });
    return keywords.values.size ? [...found, keywords] : found;
  }

  /** Accepts `.run(conn)` at the end of a pasted query. Options and stored results would change what it does. */
  function checkRun(node: SyntaxNode, list: SyntaxNode, scope: Scope): void {
    for (let outer = node.parent; outer; outer = outer.parent)
      if (/^(VariableDeclaration|AssignmentExpression)$|Function/.test(outer.name))
        throw errorAt(node, 'The result of `.run(…)` cannot be used here. Remove `.run(…)` to use the query itself.');
    for (const arg of children(list).filter(part => !/^[(),]$/.test(part.name))) {
      const isConnection = /^(this\.|self\.)?\w+$/.test(textOf(arg)) && !scope.has(textOf(arg));
      const isFirst = arg.prevSibling?.name === '(';
      if (!(isFirst && isConnection) && !/^(ArrowFunction|FunctionExpression)$/.test(arg.name))
        throw errorAt(arg, 'Run options are not supported. Set the database, the time and Atomic below the editor.');
    }
  }

  function call(node: SyntaxNode, scope: Scope): unknown {
    const callee = node.firstChild!,
      list = node.lastChild!;
    const [of, key, isBracket] = callee.name === 'MemberExpression' ? member(callee, scope) : [];
    if (isBracket === undefined || (isBracket && isTerm(of))) {
      const called = isBracket ? at(callee, () => (of as Term)(key)) : evaluate(callee, scope);
      if (typeof called !== 'function') throw errorAt(callee, 'This is not a function.');
      const values = items(list, scope);
      return withPosition(
        at(node, () => (called as (...args: unknown[]) => unknown)(...values)),
        node,
      );
    }
    if (key === 'run' && isTerm(of)) {
      checkRun(node, list, scope);
      return of;
    }
    const method = property(callee, of, key);
    if (typeof method !== 'function') throw errorAt(callee, `\`${String(key)}\` is not a function.`);
    const isReql = isTerm(of) || of === r;
    const values = items(list, scope, isReql);
    return withPosition(
      at(callee.lastChild!, () =>
        isReql ? (method as (...args: unknown[]) => unknown)(...values) : method.apply(of, values),
      ),
      node,
    );
  }

  function object(node: SyntaxNode, scope: Scope): Record<string, unknown> {
    const result: Record<string, unknown> = {};
    for (const part of children(node)) {
      if (part.name !== 'Property') continue;
      const [key, ...rest] = children(part);
      if (key!.name === 'Spread') Object.assign(result, evaluate(rest[0]!, scope));
      else if (!rest.length) result[textOf(key!)] = lookUp(key!, scope);
      else {
        const name =
          key!.name === '['
            ? String(evaluate(rest[0]!, scope))
            : key!.name === 'String'
              ? String(evaluate(key!, scope))
              : textOf(key!);
        Object.defineProperty(result, name, {
          value: evaluate(rest.at(-1)!, scope),
          enumerable: true,
          configurable: true,
          writable: true,
        });
      }
    }
    return result;
  }

  function lookUp(node: SyntaxNode, scope: Scope): unknown {
    const name = textOf(node);
    if (name === 'r') return r;
    if (scope.has(name)) return scope.get(name);
    if (GLOBALS.has(name)) return GLOBALS.get(name);
    throw errorAt(node, `\`${name}\` is not defined.`);
  }

  function evaluate(node: SyntaxNode, scope: Scope): unknown {
    const parts = children(node);
    switch (node.name) {
      case 'VariableName':
      case 'PropertyDefinition':
        return lookUp(node, scope);
      case 'Number':
        return Number(textOf(node).replaceAll('_', ''));
      case 'String':
        return at(node, () => unescape(textOf(node).slice(1, -1)));
      case 'BooleanLiteral':
        return textOf(node) === 'true';
      case 'null':
        return null;
      case 'RegExp':
        return textOf(node).replace(/^\/([^]*)\/(\w*)$/, (_, source: string, flags: string) =>
          /[ims]/.test(flags) ? `(?${flags.replace(/[^ims]/g, '')})${source}` : source,
        );
      case 'TemplateString': {
        let result = '',
          from = node.from + 1;
        for (const part of parts.filter(one => one.name === 'Interpolation')) {
          const value = evaluate(children(part)[1]!, scope);
          if (isTerm(value)) throw errorAt(part, 'A ReQL term cannot be interpolated into a string: use .add(…).');
          result += at(node, () => unescape(text.slice(from, part.from))) + String(value);
          from = part.to;
        }
        return result + at(node, () => unescape(text.slice(from, node.to - 1)));
      }
      case 'ParenthesizedExpression':
        return evaluate(parts[1]!, scope);
      case 'SequenceExpression':
        throw errorAt(node, 'Write […] for an array, or `;` between queries.');
      case 'ArrayExpression':
        return items(node, scope);
      case 'ObjectExpression':
        return object(node, scope);
      case 'ArrowFunction':
      case 'FunctionExpression':
        return closure(node, scope);
      case 'CallExpression':
        return call(node, scope);
      case 'MemberExpression': {
        const [of, key, isBracket] = member(node, scope);
        if (isTerm(of) && !isBracket) throw errorAt(node, `Write ("${key}") for a field, or .${key}(…) for a term.`);
        return withPosition(isTerm(of) ? at(node, () => of(key)) : property(node, of, key), node);
      }
      case 'NewExpression': {
        if (textOf(parts[1]!) !== 'Date') throw errorAt(node, 'Only `new Date(…)` is supported.');
        const list = parts.find(part => part.name === 'ArgList');
        return new (Date as unknown as new (...args: unknown[]) => Date)(...(list ? items(list, scope) : []));
      }
      case 'UnaryExpression': {
        const sign = textOf(parts[0]!),
          value = evaluate(parts[1]!, scope);
        operator(node, sign, [value]);
        if (sign === '-') return -(value as number);
        if (sign === '+') return Number(value);
        if (sign === '!') return !value;
        break;
      }
      case 'BinaryExpression': {
        const sign = textOf(parts[1]!),
          left = evaluate(parts[0]!, scope);
        if (sign === '&&' || sign === '||' || sign === '??') {
          const right = evaluate(parts[2]!, scope);
          operator(parts[1]!, sign, [left, right]);
          return sign === '&&' ? left && right : sign === '||' ? left || right : (left ?? right);
        }
        const right = evaluate(parts[2]!, scope);
        operator(parts[1]!, sign, [left, right]);
        const compute = BINARY[sign];
        if (!compute) break;
        if (!isPortable(sign, [left, right]))
          throw errorAt(parts[1]!, `\`${sign}\` cannot be applied to these values.`);
        return compute(left as never, right as never);
      }
      case 'ConditionalExpression': {
        const test = evaluate(parts[0]!, scope);
        if (isTerm(test))
          throw errorAt(parts[0]!, 'A ReQL term cannot be the condition of `?:`; use r.branch(test, then, else).');
        return evaluate(parts[test ? 2 : 4]!, scope);
      }
      case 'AssignmentExpression': {
        if (node.parent?.name !== 'ExpressionStatement' || !isAssignment(parts[0]!, parts[1]!))
          throw errorAt(node, 'An assignment must be a statement of its own: name = value. To compare, write .eq(…).');
        scope.set(textOf(parts[0]!), evaluate(parts[2]!, scope));
        return undefined;
      }
      default:
    }
    throw errorAt(node, `This JavaScript syntax is not supported: the editor only builds queries.`);
  }

  return { evaluate, closure };
}
