// Formats numbers, times and values.
const DAY = 86_400_000;
const number = new Intl.NumberFormat('en');
const rate = new Intl.NumberFormat('en', { maximumFractionDigits: 1 });

export const count = (value: number): string => number.format(value);
export const plural = (value: number, one: string, more = `${one}s`): string =>
  `${count(value)} ${value === 1 ? one : more}`;
export const perSecond = (value: number): string => (value >= 100 ? count(Math.round(value)) : rate.format(value));

export function bytes(value: number): string {
  const units = ['bytes', 'KB', 'MB', 'GB', 'TB'];
  let unit = 0;
  while (value >= 1000 && unit < units.length - 1) {
    value /= 1000;
    unit += 1;
  }
  return `${unit ? rate.format(value) : count(value)} ${units[unit]}`;
}

export function seconds(value: number): string {
  if (value < 1) return `${Math.max(1, Math.round(value * 1000))} ms`;
  if (value < 10) return `${rate.format(value)} s`;
  if (value < 120) return `${Math.round(value)} s`;
  if (value < 7200) return `${Math.round(value / 60)} min`;
  if (value < 2 * 86400) return `${Math.round(value / 3600)} h`;
  return `${Math.round(value / 86400)} days`;
}

const pad = (value: number): string => String(value).padStart(2, '0');

/** The browser's time zone, in which all times are shown. */
export const ZONE = Intl.DateTimeFormat().resolvedOptions().timeZone;

/** Formats a time in the browser's zone. The date is omitted for today. */
export function formatTime(ms: number, withSeconds = false): string {
  const date = new Date(ms),
    today = new Date();
  const clock = `${pad(date.getHours())}:${pad(date.getMinutes())}${withSeconds ? `:${pad(date.getSeconds())}` : ''}`;
  if (date.toDateString() === today.toDateString()) return clock;
  if (date.toDateString() === new Date(today.getTime() - DAY).toDateString()) return `yesterday ${clock}`;
  const isThisYear = date.getFullYear() === today.getFullYear();
  const day = date.toLocaleDateString('en', {
    day: 'numeric',
    month: 'short',
    ...(isThisYear ? {} : { year: 'numeric' }),
  });
  return `${day} ${clock}`;
}

/** Formats a time in the browser's zone as 2026-03-01T12:00:00. */
export const localIso = (ms: number): string =>
  new Date(ms - new Date(ms).getTimezoneOffset() * 60_000).toISOString().slice(0, 19);

export const day = (ms: number): string => new Date(ms).toLocaleDateString('en', { day: 'numeric', month: 'short' });

export const ago = (ms: number): string => {
  const passed = (Date.now() - ms) / 1000;
  return passed < 5 ? 'just now' : `${seconds(passed)} ago`;
};

export const base64Of = (data: Uint8Array): string =>
  btoa(Array.from(data, byte => String.fromCharCode(byte)).join(''));

interface Pseudo {
  $reql_type$?: string;
  epoch_time?: number;
  timezone?: string;
  data?: string | [unknown, unknown][];
}

/** Milliseconds since the epoch, from a ReQL time or ISO 8601 text. */
export function msOf(value: unknown): number {
  if (typeof value === 'string') return Date.parse(value);
  return ((value as Pseudo | null)?.epoch_time ?? NaN) * 1000;
}

export const isTime = (value: unknown): value is Pseudo => (value as Pseudo | null | undefined)?.$reql_type$ === 'TIME';

/** The offset of the browser's time zone at a time, such as +01:00. */
export function localOffset(ms: number): string {
  const minutes = Math.round(-new Date(ms).getTimezoneOffset()) || 0;
  return `${minutes < 0 ? '-' : '+'}${pad(Math.floor(Math.abs(minutes) / 60))}:${pad(Math.abs(minutes) % 60)}`;
}

/** Formats a ReQL time as ISO 8601 with its own offset. */
export function isoOf({ epoch_time: at = NaN, timezone = '+00:00' }: Pseudo): string {
  const [, sign, hours, minutes] = /^([+-])(\d\d):(\d\d)$/.exec(timezone) ?? [, '+', '0', '0'];
  const offset = (sign === '-' ? -1 : 1) * (Number(hours) * 60 + Number(minutes)) * 60000;
  const date = new Date(Math.round(at * 1000) + offset);
  return Number.isNaN(date.getTime()) ? `${at} s` : date.toISOString().replace('Z', timezone.replace('+00:00', 'Z'));
}

/** Converts a pseudo-type to a readable value, without descending into objects and arrays. */
export function decodePseudoType(value: unknown): unknown {
  if (value === null || typeof value !== 'object' || Array.isArray(value)) return value;
  const pseudo = value as Pseudo;
  if (pseudo.$reql_type$ === 'TIME') return isoOf({ ...pseudo, timezone: localOffset(msOf(pseudo)) });
  if (pseudo.$reql_type$ === 'BINARY')
    return `<${Math.floor(((pseudo.data as string).replace(/[=\s]/g, '').length * 3) / 4)} bytes>`;
  if (pseudo.$reql_type$ === 'GROUPED_DATA')
    return (pseudo.data as [unknown, unknown][]).map(([group, reduction]) => ({ group, reduction }));
  return value;
}

/** Converts pseudo-types to readable values at any depth. */
export function plain(value: unknown): unknown {
  const shown = decodePseudoType(value);
  if (shown === null || typeof shown !== 'object') return shown;
  if (Array.isArray(shown)) return shown.map(plain);
  return Object.fromEntries(Object.entries(shown).map(([key, item]) => [key, plain(item)]));
}

const SHOWN = 400;

/** Formats a value as one line of limited length. */
export function formatLine(value: unknown): string {
  return cut(textOf(value));
}

function textOf(value: unknown): string {
  if (value === undefined) return '';
  const shown = plain(value);
  return typeof shown === 'string' ? shown : JSON.stringify(shown);
}

const cut = (text: string): string => (text.length > SHOWN ? `${text.slice(0, SHOWN)}…` : text);

/** Like `textOf`, but quotes a string that could be mistaken for another type, such as "42". */
function typedTextOf(value: unknown): string {
  const isAmbiguous = typeof value === 'string' && /^(|true|false|null|[-\d[{<"].*|\s.*|.*\s)$/s.test(value);
  return isAmbiguous ? JSON.stringify(value) : textOf(value);
}

/** Like `formatLine`, but shows how a value differs from `other`, also in its type or far from its beginning. */
export function formatCompared(value: unknown, other: unknown): string {
  let [text, otherText] = [value, other].map(typedTextOf) as [string, string];
  // Times that differ in their zone, for example, or binaries of one length.
  if (text === otherText && value !== undefined) [text, otherText] = [JSON.stringify(value), JSON.stringify(other)];
  let same = 0;
  while (same < text.length && text[same] === otherText[same]) same += 1;
  const isHidden = same > SHOWN / 2 && Math.max(text.length, otherText.length) > SHOWN;
  return cut(isHidden ? `…${text.slice(same - SHOWN / 10)}` : text);
}
