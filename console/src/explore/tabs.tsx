// The editor's tabs with their run settings, and the query history behind Alt+Up and Alt+Down.
//
// The viewed time belongs to the whole console. Selecting a tab sets it, and changing it here changes the tab.
import { type RefObject } from 'preact';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import { Icon } from '../components/icons';
import { viewAt, viewedTime } from '../state/route';
import { dismissToast, notify } from '../state/toasts';
import type { Editor } from './editor';
import { showRun } from './runs';
import { type Draft, type StoredState, type Tab, isSecret, loadStored, storageKey, store } from './storage';

const STORE_DELAY_MS = 400,
  MAX_HISTORY = 100;

export interface Tabs {
  tabs: Tab[];
  chosen: Tab;
  choose: (tab: Tab) => void;
  add: () => void;
  close: (tab: Tab) => void;
  /** Changes the chosen tab, and returns it. */
  change: (changes: Partial<Draft>) => Tab;
  /** Puts an earlier query with its settings into the chosen tab. */
  recall: (draft: Draft) => void;
  remember: (draft: Draft) => void;
  navigate: (by: number) => void;
}

const draftOf = ({ text, database, isAtomic, at }: Draft): Draft => ({ text, database, isAtomic, at });

/** It outlives the page, as its runs do. It is mutable, because the editor's callbacks run between renders. */
let loaded: { key: string; state: StoredState } | undefined;

export function useTabs(editor: RefObject<Editor | undefined>): Tabs {
  const [key] = useState(storageKey); // the session may have ended when the page is left
  if (loaded?.key !== key) loaded = { key, state: loadStored(key) };
  const [{ state }] = useState(loaded);
  const [, setVersion] = useState(0);
  const offers = useRef<number[]>([]).current; // toasts that need this page
  const timer = useRef<ReturnType<typeof setTimeout>>(undefined);
  const step = useRef<{ at: number; draft?: Draft }>({ at: state.past.length });
  const current = (): Tab => state.tabs.find(tab => tab.id === state.chosen) ?? state.tabs[0]!;
  const flush = (): void => {
    if (timer.current === undefined) return;
    clearTimeout(timer.current);
    timer.current = undefined;
    store(key, state);
  };
  const touch = (): void => {
    timer.current ??= setTimeout(flush, STORE_DELAY_MS);
    setVersion(old => old + 1);
  };
  const change = (changes: Partial<Draft>): Tab => {
    touch();
    return Object.assign(current(), changes);
  };
  const show = (): void => {
    const { text, at } = current();
    viewAt(at);
    editor.current?.setText(text);
    editor.current?.mark([]);
    editor.current?.focus();
  };
  // A time in the link takes precedence, but the tab keeps its own until it runs.
  const isMounted = useRef(false);
  useLayoutEffect(() => {
    if (isMounted.current) change({ at: viewedTime.value });
    else if (viewedTime.value === null && current().text) viewAt(current().at, true);
    isMounted.current = true;
  }, [viewedTime.value]);
  useLayoutEffect(() => {
    addEventListener('pagehide', flush);
    return () => {
      removeEventListener('pagehide', flush);
      offers.forEach(dismissToast);
      flush();
    };
  }, []);

  const choose = (tab: Tab): void => {
    state.chosen = tab.id;
    touch();
    show();
  };
  const add = (draft?: Draft): void => {
    const { database, isAtomic } = current();
    const id = Math.max(...state.tabs.map(one => one.id)) + 1;
    state.tabs.push({
      id,
      text: '',
      database: database ?? undefined,
      isAtomic,
      at: viewedTime.value,
      ...(draft && draftOf(draft)),
    });
    choose(state.tabs.at(-1)!);
  };
  const close = (tab: Tab): void => {
    const wasChosen = tab === current();
    showRun(tab.id, undefined);
    if (tab.text.trim()) offers.push(notify('The tab was closed.', 'Undo', () => add(tab)));
    state.tabs = state.tabs.filter(one => one !== tab);
    if (wasChosen) choose(state.tabs.at(-1)!);
    else touch();
  };
  const recall = (draft: Draft): void => {
    change(draftOf(draft));
    show();
  };
  const remember = (draft: Draft): void => {
    const others = state.past.filter(one => one.text !== draft.text || one.database !== draft.database);
    if (!isSecret(draft.text)) state.past = [...others, draftOf(draft)].slice(-MAX_HISTORY);
    step.current = { at: state.past.length };
    touch();
    flush();
  };
  const navigate = (by: number): void => {
    const { at, draft } = step.current,
      next = Math.min(Math.max(at + by, 0), state.past.length);
    if (next === at || !editor.current) return;
    step.current = { at: next, draft: at === state.past.length ? draftOf(current()) : draft };
    recall(state.past[next] ?? step.current.draft!);
  };
  return { tabs: state.tabs, chosen: current(), choose, add, close, change, recall, remember, navigate };
}

const TITLE = 28;

function titleOf({ text }: Tab): string {
  const line = text.slice(0, 1000).trim().split('\n')[0]!;
  return line.length > TITLE ? `${line.slice(0, TITLE - 1)}…` : line || 'New query';
}

export function TabRow({ tabs, chosen, choose, add, close }: Tabs) {
  return (
    <div class="tabs" role="group" aria-label="Queries">
      {tabs.map(tab => (
        <span key={tab.id} class="row" style={{ padding: '0', gap: '0' }} data-chosen={tab === chosen || undefined}>
          <button class="name" aria-pressed={tab === chosen} onClick={() => choose(tab)}>
            {titleOf(tab)}
          </button>
          {tabs.length > 1 && (
            <button class="button plain icon" aria-label={`Close ${titleOf(tab)}`} onClick={() => close(tab)}>
              <Icon name="close" size={14} />
            </button>
          )}
        </span>
      ))}
      <button class="button plain icon" aria-label="New query" onClick={() => add()}>
        <Icon name="plus" size={16} />
      </button>
    </div>
  );
}
