// The positions of terms and errors in the text of a script.
import type { Node } from '@babel/types';
import { type Raw, isTerm } from '../../reql/terms';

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

/** An exception that the script can catch. Any other error ends it at once. */
export class Thrown extends SourceError {
  constructor(
    readonly value: unknown,
    from: number,
    to: number,
    readonly isOfQuery = false,
  ) {
    super(value instanceof Error ? value.message : `Uncaught ${JSON.stringify(value)}`, from, to);
  }

  /** The drivers' errors have their message in `msg` too. */
  static ofQuery(message: string, from: number, to: number): Thrown {
    return new Thrown(Object.assign(new Error(message), { msg: message }), from, to, true);
  }
}

export const errorAt = (node: Node, message: string): SourceError => new SourceError(message, node.start!, node.end!);

/** Calls `work`, and attaches the position of `node` to any error. */
export function at<T>(node: Node, work: () => T): T {
  try {
    return work();
  } catch (error) {
    throw error instanceof SourceError ? error : errorAt(node, (error as Error).message);
  }
}

export class Positions {
  readonly #places = new WeakMap<object, [number, number]>();

  /** Records the position of the expression that built a term, and returns `value`. */
  record = (value: unknown, node: Node): unknown => {
    if (isTerm(value) && value.raw !== null && typeof value.raw === 'object')
      this.#places.set(value.raw, [node.start!, node.end!]);
    return value;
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
