// The route: page, parameters and viewed time (null is the present). All are in the URL, so links can be shared.
import { computed, effect, signal } from '@preact/signals';
import { openBranch } from './branch';
import { confirmLeave } from './unsaved';

const parse = (): { path: string[]; at: string | null; query: URLSearchParams } => {
  const [path, query] = location.hash.replace(/^#\/?/, '').split('?');
  const parts = path
    ? path.split('/').map(decodeURIComponent)
    : location.pathname.endsWith('/explorer')
      ? ['explore']
      : [];
  const found = new URLSearchParams(query);
  return { path: parts, at: openBranch === null ? found.get('at') : null, query: found };
};

const first = parse();
export const path = signal<string[]>(first.path);
export const query = signal<URLSearchParams>(first.query);
export const viewedTime = signal<string | null>(first.at);
export const page = computed(() => path.value[0] ?? (openBranch === null ? 'overview' : 'data'));

/** The viewed time in milliseconds; null for the present, or for a target that is not a timestamp. */
export const viewedMs = (): number | null => {
  const ms = viewedTime.value === null ? NaN : Date.parse(viewedTime.value);
  return Number.isNaN(ms) ? null : ms;
};

/** A link within the console, which keeps the viewed time. */
export function href(parts: string[], more: Record<string, string> = {}): string {
  const search = new URLSearchParams({ ...(viewedTime.value ? { at: viewedTime.value } : {}), ...more }).toString();
  return `#/${parts.map(encodeURIComponent).join('/')}${search ? `?${search}` : ''}`;
}

/** A link to the present, whatever time is viewed. */
export const hrefNow = (parts: string[]): string => `#/${parts.map(encodeURIComponent).join('/')}`;

export const go = (parts: string[], more: Record<string, string> = {}): void => {
  location.hash = href(parts, more);
};

const urlOf = (search: URLSearchParams): string =>
  `#/${path.value.map(encodeURIComponent).join('/')}${search.size ? `?${search}` : ''}`;

addEventListener('hashchange', () => {
  const now = parse(),
    requested = location.hash;
  const isHeld = confirmLeave(() => {
    location.hash = requested;
  });
  if (isHeld) {
    history.pushState(null, '', urlOf(query.value));
    return;
  }
  path.value = now.path;
  query.value = now.query;
  viewedTime.value = now.at;
});

const ONE_STEP_MS = 1000;
let pointed = { names: '', at: 0 };

/** Updates URL parameters; null removes one. Rapid changes to the same parameters share one history entry.
 *  isCorrection: the URL replaces the current history entry, so that Back does not return to it. */
export function setParams(changes: Record<string, string | null>, isCorrection = false): void {
  const next = new URLSearchParams(query.value);
  for (const [name, value] of Object.entries(changes)) {
    if (value === null) next.delete(name);
    else next.set(name, value);
  }
  if (next.toString() === query.value.toString()) return;
  const names = Object.keys(changes).join(),
    isSameStep = names === pointed.names && Date.now() - pointed.at < ONE_STEP_MS;
  pointed = { names, at: Date.now() };
  const address = urlOf(next);
  if (isSameStep || isCorrection) history.replaceState(null, '', address);
  else history.pushState(null, '', address);
  query.value = next;
  if (openBranch === null) viewedTime.value = next.get('at');
}

/** Reads an object from a parameter of the URL; undefined if it is malformed. Its fields have the types of `defaults`. */
export function objectParam<T extends object>(name: string, defaults: T): T | undefined {
  const typeOf = (value: unknown): string => (Array.isArray(value) ? 'array' : typeof value);
  try {
    const given = JSON.parse(query.value.get(name) ?? '{}') as object;
    const fits = ([field, value]: [string, unknown]): boolean => typeOf(value) === typeOf(defaults[field as keyof T]);
    return typeOf(given) === 'object' && Object.entries(given).every(fits) ? { ...defaults, ...given } : undefined;
  } catch {
    return undefined;
  }
}

/** Stores the fields that differ from `defaults`, without a new entry in the browser's history. */
export function setObjectParam<T extends object>(name: string, defaults: T, value: T): void {
  const changed = Object.entries(value).filter(
    ([field, one]) => JSON.stringify(one) !== JSON.stringify(defaults[field as keyof T]),
  );
  setParams({ [name]: changed.length ? JSON.stringify(Object.fromEntries(changed)) : null }, true);
}

/** Changes the viewed time and stays on the current page. */
export const viewAt = (at: string | null, isCorrection = false): void => setParams({ at }, isCorrection);

effect(() => {
  document.documentElement.toggleAttribute('data-past', viewedTime.value !== null);
});
