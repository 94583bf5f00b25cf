// The text of a query, with the position of each term and error in it.
import type { SyntaxNode } from '@lezer/common';
import { type Raw, isTerm } from '../reql/terms';

/** An error with a position in the text. */
export class SourceError extends Error {
  constructor(
    message: string,
    readonly from: number,
    readonly to: number,
  ) {
    super(message);
  }
}

export const children = (node: SyntaxNode): SyntaxNode[] => {
  const found: SyntaxNode[] = [];
  for (let child = node.firstChild; child; child = child.nextSibling)
    if (!/Comment$/.test(child.name)) found.push(child);
  return found;
};

export class Source {
  readonly #places = new WeakMap<object, [number, number]>();

  constructor(readonly text: string) {}

  textOf = (node: SyntaxNode): string => this.text.slice(node.from, node.to);

  errorAt = (node: SyntaxNode, message: string): SourceError =>
    new SourceError(message, node.from, Math.max(node.to, node.from + 1));

  /** Records the position of the expression that built a term. */
  withPosition = (value: unknown, node: SyntaxNode): unknown => {
    if (isTerm(value) && value.raw !== null && typeof value.raw === 'object')
      this.#places.set(value.raw, [node.from, node.to]);
    return value;
  };

  /** Calls `work`, and attaches the position of `node` to any error. */
  at = <T>(node: SyntaxNode, work: () => T): T => {
    try {
      return work();
    } catch (error) {
      throw error instanceof SourceError ? error : this.errorAt(node, (error as Error).message);
    }
  };

  /** The position of the subterm that an error's backtrace points to. */
  locate = (root: Raw, path: (number | string)[]): [number, number] | undefined => {
    let raw: unknown = root,
      found = this.#places.get(root as object);
    for (const step of path) {
      const [, args, options] = Array.isArray(raw) ? raw : [];
      raw =
        typeof step === 'number'
          ? (args as unknown[] | undefined)?.[step]
          : Array.isArray(raw)
            ? (options as Record<string, unknown> | undefined)?.[step]
            : (raw as Record<string, unknown> | undefined)?.[step];
      if (raw === undefined) break;
      if (raw !== null && typeof raw === 'object') found = this.#places.get(raw) ?? found;
    }
    return found;
  };
}
