// Stores the editor's tabs and query history in localStorage, per user and branch.
//
// A text is stored with its run settings, because `r.table('users').delete()` means something else in each database.
// A storage failure never affects a query. Very long texts, and texts that may contain a secret, are not stored.
import { openBranch } from '../state/branch';
import { session } from '../state/session';

export interface RunSettings {
  /** Undefined: a default applies until the tab has a text. Null: unknown, so the user has to select it. */
  database: string | null | undefined;
  isAtomic: boolean;
  /** The recovery target to read; null is the present. */
  at: string | null;
}
export interface Draft extends RunSettings {
  text: string;
}
export interface Tab extends Draft {
  id: number;
}
export interface StoredState {
  tabs: Tab[];
  chosen: number;
  past: Draft[];
}

const MAX_CHARACTERS = 100_000;
const SECRET = /passw|passphrase|secret|credential|\bauth\b|account_?key|:\/\/[^/\s'"`]*:[^/\s'"`]*@/i;

export const storageKey = (): string =>
  `rewinddb.console.${openBranch === null ? '' : `branch.${openBranch}.`}explore.${session.value?.user ?? ''}`;

/** Whether a text may contain a password or a key. */
export const isSecret = (text: string): boolean => SECRET.test(text);

/** Versions up to 0.4.0 stored texts without settings. */
const withSettings = <T extends { text: string }>(stored: T): T & RunSettings => ({
  database: stored.text ? null : undefined,
  isAtomic: false,
  at: null,
  ...stored,
});

export function loadStored(key: string): StoredState {
  try {
    const found = JSON.parse(localStorage.getItem(key) ?? 'null') as StoredState | null;
    if (found?.tabs.length)
      return {
        tabs: found.tabs.map(withSettings),
        chosen: found.chosen,
        past: found.past.map((one: Draft | string) => withSettings(typeof one === 'string' ? { text: one } : one)),
      };
  } catch {
    // Storage is disabled or damaged.
  }
  return { tabs: [withSettings({ id: 1, text: '' })], chosen: 1, past: [] };
}

export function store(key: string, state: StoredState): void {
  const fits = ({ text }: Draft): boolean => text.length <= MAX_CHARACTERS && !isSecret(text);
  const kept = {
    ...state,
    tabs: state.tabs.map(tab => (fits(tab) ? tab : { ...tab, text: '' })),
    past: state.past.filter(fits),
  };
  try {
    localStorage.setItem(key, JSON.stringify(kept));
  } catch {
    // Storage is disabled or full.
  }
}
