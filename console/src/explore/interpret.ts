// Interprets the editor's text. The Content Security Policy forbids `eval`, and interpreting also gives each term its
// position in the text.
import { javascriptLanguage } from '@codemirror/lang-javascript';
import type { SyntaxNode } from '@lezer/common';
import type { Raw, Term } from '../reql/terms';
import { type Scope, evaluator } from './evaluate';
import { SourceError, Source, children } from './source';

export interface ParsedText {
  queries: { term: Term; from: number; to: number }[];
  locate: (root: Raw, path: (number | string)[]) => [number, number] | undefined;
}

class Returned {
  constructor(readonly value: unknown) {}
}

/** Returns the queries of a text in order. Throws SourceError. */
export function interpret(text: string, r: Term): ParsedText {
  const source = new Source(text);
  const { textOf, errorAt, withPosition, at } = source;
  const queries: ParsedText['queries'] = [];
  const tree = javascriptLanguage.parser.parse(text);
  const { evaluate, closure } = evaluator(source, r, (statements, scope) => {
    const result = run(statements, scope);
    return result instanceof Returned ? result.value : undefined;
  });

  tree.iterate({
    enter(node) {
      if (node.type.isError)
        throw new SourceError(
          /\blambda\b/.test(text.slice(0, node.to))
            ? 'Syntax error. Write `row => …` in place of `lambda row: …`.'
            : node.from === node.to
              ? 'Syntax error: something is missing here.'
              : 'Syntax error.',
          Math.max(0, Math.min(node.from, text.length - 1)),
          Math.max(node.to, node.from + 1),
        );
    },
  });

  function run(statements: SyntaxNode[], scope: Scope, isTop = false): unknown {
    for (const statement of statements) {
      const parts = children(statement);
      if (statement.name === 'ExpressionStatement') {
        const value = evaluate(parts[0]!, scope);
        if (isTop && value !== undefined)
          queries.push({
            term: withPosition(
              at(parts[0]!, () => r.expr(value)),
              parts[0]!,
            ) as Term,
            from: parts[0]!.from,
            to: parts[0]!.to,
          });
      } else if (statement.name === 'VariableDeclaration') {
        parts.forEach((part, position) => {
          if (/Pattern$/.test(part.name)) throw errorAt(part, 'Variables must be plain names.');
          if (part.name !== 'VariableDefinition') return;
          scope.set(
            textOf(part),
            parts[position + 1]?.name === 'Equals' ? evaluate(parts[position + 2]!, scope) : undefined,
          );
        });
      } else if (statement.name === 'FunctionDeclaration') {
        scope.set(textOf(parts.find(part => part.name === 'VariableDefinition')!), closure(statement, scope));
      } else if (statement.name === 'ReturnStatement') {
        return new Returned(parts[1] && parts[1].name !== ';' ? evaluate(parts[1], scope) : undefined);
      } else if (statement.name === 'Block' && isTop) {
        // {a: 1} as a statement parses as a block
        const inner = children(statement);
        if (inner.some(part => part.name === 'LabeledStatement'))
          throw errorAt(statement, 'Write r.expr({…}) for an object.');
        run(inner.slice(1, -1), scope, true);
      } else if (!/^[{};]$/.test(statement.name)) {
        throw errorAt(
          statement,
          /^(For|While|Do)/.test(statement.name)
            ? 'Loops run on the server: r.range(…).map(…), .forEach(…).'
            : 'This JavaScript syntax is not supported: the editor only builds queries.',
        );
      }
    }
    return undefined;
  }

  run(children(tree.topNode), new Map(), true);
  return { queries, locate: source.locate };
}
