// The text form of documents in editors and filters: JSON with Date("ISO 8601") and Binary("base64").
import { bytes, isTime, isoOf, localOffset } from '../format';

const ISO = /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?)(Z|[+-]\d\d:\d\d)?)?$/;
const BASE64 = /^[A-Za-z\d+/]*={0,2}$/;
// Strings are matched too, so that their contents are left alone.
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\b(Date|Binary)\(\s*"([^"]*)"\s*\)|-?\d+(?:\.\d+)?(?:[eE][+-]?\d+)?/g;

const MAX_SHOWN_BASE64 = 10_000;

/** The large binaries of the open editor. Its text has only their labels, since a browser takes many seconds to lay out
 *  megabytes in a text area, at every key. */
const attachments = new Map<string, string>();
let lastAttachment = 0;

export const forgetAttachments = (): void => attachments.clear();

/** A binary as the editor shows it, such as Binary("AAEC") or Binary("#1, 3 MB"). */
export function formatBinary(base64: string): string {
  if (base64.length <= MAX_SHOWN_BASE64) return `Binary("${base64}")`;
  const [label = `#${(lastAttachment += 1)}, ${bytes((base64.length * 3) / 4)}`] =
    [...attachments].find(([, data]) => data === base64) ?? [];
  attachments.set(label, base64);
  return `Binary("${label}")`;
}

function parseBinary(text: string): object | undefined {
  const data = attachments.get(text) ?? (BASE64.test(text) && text.length % 4 === 0 ? text : undefined);
  return data === undefined ? undefined : { $reql_type$: 'BINARY', data };
}

/** Parses ISO 8601 as a ReQL time; undefined if it is invalid. Without an offset, the browser's time zone applies. */
export function parseTime(text: string): object | undefined {
  const [, day, clock = '00:00', zone = ''] = ISO.exec(text) ?? [];
  const ms = Date.parse(`${day}T${clock}${zone}`);
  if (Number.isNaN(ms) || !new Date(`${day}T00:00Z`).toISOString().startsWith(day!)) return undefined; // 30 February
  return { $reql_type$: 'TIME', epoch_time: ms / 1000, timezone: zone === 'Z' ? '+00:00' : zone || localOffset(ms) };
}

/** Throws RangeError for a number that JavaScript and ReQL would turn into another integer, or into infinity. */
function checkNumber(token: string): void {
  const value = Number(token);
  const digitsOf = (text: string): string => text.replace(/e.*|\D/g, '').replace(/0+$/, '');
  const isRounded = (): boolean => /^-?\d{16,}$/.test(token) && BigInt(token) !== BigInt(value);
  // 2 ** 70 is printed as 1180591620717411300000, which is not its exact value but means it.
  if (!Number.isFinite(value) || (isRounded() && digitsOf(token) !== digitsOf(value.toExponential())))
    throw new RangeError(`${token} cannot be stored exactly as a number. Put it in quotes to store it as a string.`);
}

/** Throws on invalid text. */
export const parseDocument = (text: string): unknown =>
  JSON.parse(
    text.replace(TOKEN, (token, kind: string | undefined, data: string) => {
      if (/^[-\d]/.test(token)) checkNumber(token);
      if (kind === undefined) return token;
      const value = kind === 'Date' ? parseTime(data) : parseBinary(data);
      if (value !== undefined) return JSON.stringify(value);
      throw new Error(
        kind === 'Date'
          ? `${token} is not a valid time, such as Date("2026-03-01T12:00:00Z").`
          : 'Binary(…) must contain base64.',
      );
    }),
  );

/** The inverse of parseDocument. Times keep their stored offset. */
export function formatDocument(value: unknown, indent = ''): string {
  if (value === null || typeof value !== 'object') return JSON.stringify(value);
  if (isTime(value)) {
    const text = isoOf(value);
    const isExact = (parseTime(text) as typeof value | undefined)?.epoch_time === value.epoch_time;
    return isExact ? `Date("${text}")` : JSON.stringify(value);
  }
  const { $reql_type$: type, data } = value as Record<string, unknown>;
  if (type === 'BINARY') return formatBinary(String(data).replace(/\s/g, ''));
  const isArray = Array.isArray(value),
    inner = `${indent}  `;
  const lines = Object.entries(value).map(
    ([name, item]) => `${inner}${isArray ? '' : `${JSON.stringify(name)}: `}${formatDocument(item, inner)}`,
  );
  const [open, close] = isArray ? '[]' : '{}';
  return lines.length ? `${open}\n${lines.join(',\n')}\n${indent}${close}` : `${open}${close}`;
}
