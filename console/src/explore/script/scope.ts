// The variables of a block or a function.
import type { Identifier } from '@babel/types';
import { errorAt } from './source';

/** The value of a `let` or `const` before its declaration. */
export const UNINITIALIZED = Symbol('uninitialized');

interface Variable {
  value: unknown;
  isConstant: boolean;
}

export class Scope {
  readonly #variables = new Map<string, Variable>();

  constructor(readonly outer?: Scope) {}

  declare(name: string, value: unknown, isConstant = false): void {
    this.#variables.set(name, { value, isConstant });
  }

  has(name: string): boolean {
    return this.#variables.has(name) || (this.outer?.has(name) ?? false);
  }

  get(node: Identifier): unknown {
    return this.#find(node).value;
  }

  /** Like `get`, but does not fail. */
  peek(name: string): unknown {
    return this.#variables.has(name) ? this.#variables.get(name)!.value : this.outer?.peek(name);
  }

  /** An undeclared variable becomes global. */
  set(node: Identifier, value: unknown): void {
    if (!this.has(node.name)) return this.outer ? this.outer.set(node, value) : this.declare(node.name, value);
    const variable = this.#find(node);
    if (variable.isConstant) throw errorAt(node, `\`${node.name}\` is a constant.`);
    variable.value = value;
  }

  /** Each iteration of a `for` loop has its own variables. */
  copy(): Scope {
    const copy = new Scope(this.outer);
    for (const [name, { value, isConstant }] of this.#variables) copy.declare(name, value, isConstant);
    return copy;
  }

  #find(node: Identifier): Variable {
    const variable = this.#variables.get(node.name);
    if (!variable && this.outer) return this.outer.#find(node);
    if (!variable) throw errorAt(node, `\`${node.name}\` is not defined.`);
    if (variable.value === UNINITIALIZED) throw errorAt(node, `\`${node.name}\` is used before its declaration.`);
    return variable;
  }
}
