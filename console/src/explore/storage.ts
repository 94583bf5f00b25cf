// Stores the editor's tabs and query history in localStorage, per user.
//
// A storage failure never affects a query. Very long texts, and texts that may contain a secret, are not stored.
import { session } from '../state/session';

export interface Tab {
  id: number;
  text: string;
}
interface StoredState {
  tabs: Tab[];
  chosen: number;
  past: string[];
}

const MAX_CHARACTERS = 100_000;
const SECRET = /passw|passphrase|secret|credential|\bauth\b|account_?key|:\/\/[^/\s'"`]*:[^/\s'"`]*@/i;
const INITIAL: StoredState = { tabs: [{ id: 1, text: '' }], chosen: 1, past: [] };
const storageKey = (): string => `rewinddb.console.explore.${session.value?.user ?? ''}`;

/** Whether a text may contain a password or a key. */
export const isSecret = (text: string): boolean => SECRET.test(text);

export function loadStored(): StoredState {
  try {
    const found = JSON.parse(localStorage.getItem(storageKey()) ?? 'null') as StoredState | null;
    return found?.tabs.length ? found : INITIAL;
  } catch {
    return INITIAL;
  }
}

export function store(state: StoredState): void {
  const fits = (text: string): boolean => text.length <= MAX_CHARACTERS && !isSecret(text);
  const kept = {
    ...state,
    tabs: state.tabs.map(tab => (fits(tab.text) ? tab : { ...tab, text: '' })),
    past: state.past.filter(fits),
  };
  try {
    localStorage.setItem(storageKey(), JSON.stringify(kept));
  } catch {
    // Storage is disabled or full.
  }
}
