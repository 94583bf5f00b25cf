// The selectors `where` and `tags`, as typed and as kept in the URL: words such as tenant_id=t7 or name="Ann Lee".
import { query } from './route';

const WORD = /(?:[^\s"]|"(?:[^"\\]|\\.)*"?)+/g,
  PLAIN_VALUE = /^[\p{L}\p{N}_@.:/+-]+$/u;

export const formatTag = ([name, value]: [string, string]): string =>
  `${name}=${PLAIN_VALUE.test(value) ? value : JSON.stringify(value)}`;

const TAG = 'A tag is NAME=VALUE, such as `request=9f31`',
  CONDITION = 'A condition is FIELD=VALUE, such as `tenant_id=t7`';

/** rule: for the error if the word is malformed. */
function parsePair(word: string, rule: string): [string, string] {
  const [, name, value] = /^([^=]+)=(.+)$/s.exec(word) ?? [];
  const problem = new Error(`${rule}, unlike \`${word}\`.`);
  if (name === undefined || value === undefined) throw problem;
  try {
    return [name, value.startsWith('"') ? (JSON.parse(value) as string) : value];
  } catch {
    throw problem;
  }
}

/** The field `where` of a request, if the text has conditions. The server checks them. */
export function whereOf(text: string | undefined): { where?: string[] } {
  const where = text?.match(WORD);
  return where ? { where } : {};
}

/** The field `tags` of a request, if the text has any. Throws if one is malformed. */
export function tagsOf(text: string | undefined): { tags?: Record<string, string> } {
  const pairs = text?.match(WORD)?.map(word => parsePair(word, TAG)) ?? [],
    tags = Object.fromEntries(pairs);
  if (Object.keys(tags).length < pairs.length) throw new Error('A query has only one value for each tag.');
  return pairs.length ? { tags } : {};
}

/** Those of the URL's parameters that are set. */
export const paramsOf = (...names: string[]): Record<string, string | undefined> & Record<string, string> =>
  Object.fromEntries([...query.value].filter(([name, text]) => names.includes(name) && text.trim()));

export const listOf = (text: string): string[] => text.split(/[\s,]+/).filter(Boolean);

/** What is wrong with the text of a selector. The server checks the rest. */
export function problemOf(name: string, text: string): string | undefined {
  if (name === 'tables' && text.trim() && !listOf(text).length) return 'Name a table, or clear this field.';
  try {
    if (name === 'tags') tagsOf(text);
    if (name === 'where') whereOf(text).where?.forEach(word => parsePair(word, CONDITION));
    return undefined;
  } catch (error) {
    return (error as Error).message;
  }
}
