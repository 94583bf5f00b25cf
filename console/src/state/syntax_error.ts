// Locates the first syntax error in the text of a document or a schema. Browsers' messages differ, and may lack the line.
import { parseDocument } from './document_text';

const SPACE = /[ \t\n\r]*/y,
  STRING = /"[^"\\\n]*(?:\\.[^"\\\n]*)*"/y,
  SCALAR = /-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?|true|false|null/y,
  LITERAL = /(?:Date|Binary)\(\s*"[^"]*"\s*\)/y;

export class TextError extends Error {
  /** From 1. */
  readonly line: number;

  constructor(
    text: string,
    readonly offset: number,
    reason: string,
  ) {
    const lines = text.slice(0, offset).split('\n');
    super(`Line ${lines.length}, column ${lines.at(-1)!.length + 1}: ${reason}`);
    this.line = lines.length;
  }
}

/** Throws TextError. */
function scan(text: string, allowsLiterals: boolean): void {
  let end = 0; // of the last token
  const next = (): number => {
    SPACE.lastIndex = end;
    SPACE.test(text);
    return SPACE.lastIndex;
  };
  function fail(reason: string, offset = next() < text.length ? next() : end): never {
    throw new TextError(text, offset, reason);
  }
  const take = (sign: string): boolean => text[next()] === sign && Boolean((end = next() + 1));
  const token = (pattern: RegExp): boolean => {
    pattern.lastIndex = next();
    const found = pattern.exec(text)?.[0];
    if (found === undefined) return false;
    try {
      parseDocument(found);
    } catch (error) {
      fail(
        error instanceof SyntaxError
          ? 'This string has an invalid escape or a control character.'
          : (error as Error).message,
      );
    }
    end = pattern.lastIndex;
    return true;
  };
  const string = (): boolean => token(STRING) || (text[next()] === '"' && fail('This string has no closing quote.'));

  function list(close: string, item: () => void): void {
    if (take(close)) return;
    do {
      if (text[next()] === close) fail(`Remove the comma before ${close}.`, end - 1);
      item();
    } while (take(','));
    if (!take(close)) fail(`Expected a comma or ${close}.`, end);
  }

  function field(): void {
    if (!string()) fail('Expected a field name in double quotes.');
    if (!take(':')) fail('Expected a colon.', end);
    value();
  }

  function value(): void {
    if (take('{')) list('}', field);
    else if (take('[')) list(']', value);
    else if (!(string() || token(SCALAR) || (allowsLiterals && token(LITERAL))))
      fail('Expected a value. Strings need double quotes.');
  }

  value();
  if (next() < text.length) fail('Unexpected text after the end.');
}

/** Parses JSON, with `Date(…)` and `Binary(…)` if it `allowsLiterals`. Throws TextError. */
export function parseEdited(text: string, allowsLiterals: boolean): unknown {
  try {
    return allowsLiterals ? parseDocument(text) : JSON.parse(text);
  } catch (error) {
    scan(text, allowsLiterals);
    throw error;
  }
}
