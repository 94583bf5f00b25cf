// Evaluates a JavaScript expression that builds a query.
//
// An operator applied to a ReQL term would silently give a wrong result, so it is reported as an error.
import type { SyntaxNode } from '@lezer/common';
import { type Term, isTerm } from '../reql/terms';
import { BINARY, FORBIDDEN_PROPERTIES, GLOBALS, OPERATORS, unescape } from './operators';
import { type Source, children } from './source';

export type Scope = Map<string, unknown>;
export type Evaluate = (node: SyntaxNode, scope: Scope) => unknown;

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

  function property(node: SyntaxNode, scope: Scope): [unknown, string] {
    const [object, , ...rest] = children(node);
    const name = rest[0]!.name === 'PropertyName' ? textOf(rest[0]!) : String(evaluate(rest[0]!, scope));
    if (FORBIDDEN_PROPERTIES.has(name)) throw errorAt(node, `\`${name}\` is not allowed.`);
    return [evaluate(object!, scope), name];
  }

  function call(node: SyntaxNode, scope: Scope): unknown {
    const [callee, list] = children(node);
    const args = list!.name === 'ArgList' ? children(list!).filter(part => !/^[(),]$/.test(part.name)) : [];
    const given = (): unknown[] => {
      const found: unknown[] = [];
      args.forEach((arg, position) => {
        if (arg.name === 'Spread') return;
        const value = evaluate(arg, scope);
        if (args[position - 1]?.name === 'Spread') for (const one of value as unknown[]) found.push(one);
        else found.push(value);
      });
      return found;
    };
    if (callee!.name === 'MemberExpression') {
      const [object, name] = property(callee!, scope);
      if (name === 'run' && isTerm(object)) return object; // accept `.run(conn)` from pasted programs
      if (object === undefined || object === null)
        throw errorAt(callee!, `Cannot call \`${name}\` on null or undefined.`);
      const method = (object as Record<string, unknown>)[name];
      if (typeof method !== 'function') throw errorAt(callee!, `\`${name}\` is not a function.`);
      const values = given();
      return withPosition(
        at(callee!.lastChild!, () =>
          isTerm(object) || object === r
            ? (method as (...args: unknown[]) => unknown)(...values)
            : method.apply(object, values),
        ),
        node,
      );
    }
    const called = evaluate(callee!, scope);
    if (typeof called !== 'function') throw errorAt(callee!, 'This is not a function.');
    const values = given();
    return withPosition(
      at(node, () => (called as (...args: unknown[]) => unknown)(...values)),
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
        return unescape(textOf(node).slice(1, -1));
      case 'BooleanLiteral':
        return textOf(node) === 'true';
      case 'null':
        return null;
      case 'RegExp':
        return textOf(node).replace(/^\/([^]*)\/(\w*)$/, (_, source: string, flags: string) =>
          flags.includes('i') ? `(?i)${source}` : source,
        );
      case 'TemplateString': {
        let result = '',
          from = node.from + 1;
        for (const part of parts.filter(one => one.name === 'Interpolation')) {
          const value = evaluate(children(part)[1]!, scope);
          if (isTerm(value)) throw errorAt(part, 'A ReQL term cannot be interpolated into a string: use .add(…).');
          result += unescape(text.slice(from, part.from)) + String(value);
          from = part.to;
        }
        return result + unescape(text.slice(from, node.to - 1));
      }
      case 'ParenthesizedExpression':
        return evaluate(parts[1]!, scope);
      case 'SequenceExpression':
        return parts
          .filter(part => part.name !== ',')
          .map(part => evaluate(part, scope))
          .at(-1);
      case 'ArrayExpression': {
        const found: unknown[] = [];
        const items = parts.filter(part => !/^[[\],]$/.test(part.name));
        items.forEach((item, position) => {
          if (item.name === 'Spread') return;
          const value = evaluate(item, scope);
          if (items[position - 1]?.name === 'Spread') for (const one of value as unknown[]) found.push(one);
          else found.push(value);
        });
        return found;
      }
      case 'ObjectExpression':
        return object(node, scope);
      case 'ArrowFunction':
      case 'FunctionExpression':
        return closure(node, scope);
      case 'CallExpression':
        return call(node, scope);
      case 'MemberExpression': {
        const [of, name] = property(node, scope);
        if (isTerm(of)) throw errorAt(node, `Write ("${name}") for a field, or .${name}(…) for a term.`);
        return withPosition((of as Record<string, unknown> | undefined)?.[name], node);
      }
      case 'NewExpression': {
        if (textOf(parts[1]!) !== 'Date') throw errorAt(node, 'Only `new Date(…)` is supported.');
        const list = parts.find(part => part.name === 'ArgList');
        const given = list
          ? children(list)
              .filter(part => !/^[(),]$/.test(part.name))
              .map(part => evaluate(part, scope))
          : [];
        return new (Date as unknown as new (...args: unknown[]) => Date)(...given);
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
        if (compute) return compute(left as never, right as never);
        break;
      }
      case 'ConditionalExpression': {
        const test = evaluate(parts[0]!, scope);
        if (isTerm(test))
          throw errorAt(parts[0]!, 'A ReQL term cannot be the condition of `?:`; use r.branch(test, then, else).');
        return evaluate(parts[test ? 2 : 4]!, scope);
      }
      case 'AssignmentExpression': {
        const value = evaluate(parts.at(-1)!, scope);
        if (parts[0]!.name !== 'VariableName') break;
        scope.set(textOf(parts[0]!), value);
        return value;
      }
      default:
    }
    throw errorAt(node, `This JavaScript syntax is not supported: the editor only builds queries.`);
  }

  return { evaluate, closure };
}
