// The editor's tabs, and the query history behind Alt+Up and Alt+Down.
import { type RefObject } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import { Icon } from '../components/icons';
import type { Editor } from './editor';
import { type Tab, isSecret, store, loadStored } from './storage';

const STORE_DELAY_MS = 400,
  MAX_HISTORY = 100;

export interface Tabs {
  tabs: Tab[];
  chosen: Tab;
  choose: (tab: Tab) => void;
  add: () => void;
  close: (tab: Tab) => void;
  changed: (text: string) => void;
  remember: (text: string) => void;
  navigate: (by: number) => void;
}

export function useTabs(editor: RefObject<Editor | undefined>): Tabs {
  const [stored] = useState(loadStored);
  const [tabs, setTabs] = useState<Tab[]>(stored.tabs);
  const [chosenId, setChosen] = useState(stored.chosen);
  const past = useRef(stored.past);
  const step = useRef<{ at: number; draft: string }>({ at: stored.past.length, draft: '' });
  const now = useRef({ tabs, chosen: chosenId });
  now.current = { tabs, chosen: chosenId };
  useEffect(() => {
    const timer = setTimeout(() => store({ tabs, chosen: chosenId, past: past.current }), STORE_DELAY_MS);
    return () => clearTimeout(timer);
  }, [tabs, chosenId]);
  const choose = (tab: Tab): void => {
    now.current.chosen = tab.id; // `setText` calls `changed` synchronously
    setChosen(tab.id);
    editor.current?.setText(tab.text);
    editor.current?.mark([]);
    editor.current?.focus();
  };
  const add = (): void => {
    const tab = { id: Math.max(...tabs.map(one => one.id)) + 1, text: '' };
    setTabs([...tabs, tab]);
    choose(tab);
  };
  const close = (tab: Tab): void => {
    const rest = tabs.filter(one => one !== tab);
    const left = rest.length ? rest : [{ id: tab.id + 1, text: '' }];
    setTabs(left);
    if (tab.id === chosenId) choose(left.at(-1)!);
  };
  const changed = (text: string): void =>
    setTabs(old => old.map(tab => (tab.id === now.current.chosen ? { ...tab, text } : tab)));
  const remember = (text: string): void => {
    if (!isSecret(text)) past.current = [...past.current.filter(one => one !== text), text].slice(-MAX_HISTORY);
    step.current = { at: past.current.length, draft: '' };
    store({ ...now.current, past: past.current });
  };
  const navigate = (by: number): void => {
    const { at, draft } = step.current,
      next = Math.min(Math.max(at + by, 0), past.current.length);
    if (next === at || !editor.current) return;
    step.current = { at: next, draft: at === past.current.length ? editor.current.text() : draft };
    editor.current.setText(past.current[next] ?? step.current.draft);
  };
  const chosen = tabs.find(tab => tab.id === chosenId) ?? tabs[0]!;
  return { tabs, chosen, choose, add, close, changed, remember, navigate };
}

const TITLE = 28;
const titleOf = ({ text }: Tab): string => text.slice(0, 1000).trim().split('\n')[0]!.slice(0, TITLE) || 'New query';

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
      <button class="button plain icon" aria-label="New query" onClick={add}>
        <Icon name="plus" size={16} />
      </button>
    </div>
  );
}
