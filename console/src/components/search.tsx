// Ctrl+K: finds a page, task, database, table, index or server by part of its name.
import { useEffect, useMemo, useRef, useState } from 'preact/hooks';
import { system } from '../reql/terms';
import { type DatabaseName, loadCatalog } from '../state/catalog';
import { dialog } from '../state/data_dialog';
import { useQuery } from '../state/query';
import { go, viewedTime } from '../state/route';
import { canOpen, may } from '../state/permissions';
import { fetchNow, isAdmin } from '../state/session';

interface Destination {
  name: string;
  kind: string;
  path: string[];
  parameters?: Record<string, string>;
  onOpen?: () => void;
}

const PAGES: Destination[] = [
  'Overview',
  'Data',
  'Explore',
  'Queries',
  'Time',
  'Branches',
  'Backups',
  'Cluster',
  'Users',
  'Logs',
].map(name => ({
  name,
  kind: 'page',
  path: [name.toLowerCase()],
}));
const TASKS: (Destination & { isForAdmin?: true })[] = [
  { name: 'Undo a query', kind: 'task', path: ['time', 'writes'] },
  { name: 'Query history', kind: 'page', path: ['time', 'writes'] },
  { name: 'Slow queries', kind: 'page', path: ['queries'], parameters: { order: 'max_sec' } },
  { name: 'Restore to a point in time', kind: 'task', path: ['time'], isForAdmin: true },
  { name: 'Restore a dropped table (undrop)', kind: 'task', path: ['time'], isForAdmin: true },
  {
    name: 'Compare two points in time (diff)',
    kind: 'task',
    path: ['time'],
    parameters: { from: '' },
    isForAdmin: true,
  },
  { name: 'Take a backup', kind: 'task', path: ['backups'], isForAdmin: true },
];
const MAX_RESULTS = 40;

function tasksIn({ name: db, tables }: DatabaseName): Destination[] {
  const isNow = viewedTime.value === null;
  const task = (name: string, ...path: string[]): Destination => ({ name, kind: 'task', path: ['data', db, ...path] });
  const newTable = { ...task(`New table in ${db}`), onOpen: () => (dialog.value = { kind: 'table', db }) };
  return [
    ...(isNow && may('config', db) ? [newTable] : []),
    ...tables.flatMap(({ name }) => [
      ...(!isNow || may('read', db, name) ? [task(`Export ${db}.${name}`, name)] : []),
      ...(isNow && may('config', db, name) ? ['Schema', 'Row expiry', 'Write hook'] : []).map(setting =>
        task(`${setting} of ${db}.${name}`, name, 'settings'),
      ),
    ]),
  ];
}

async function loadDestinations(): Promise<Destination[]> {
  const databases = await loadCatalog(viewedTime.value);
  const servers = canOpen('cluster')
    ? await fetchNow<string[]>(system('server_config')('name').coerceTo('array')).catch(() => [])
    : [];
  return [
    ...databases.flatMap(({ name: db, tables }) => [
      { name: db, kind: 'database', path: ['data', db] },
      ...tables.flatMap(({ name: table, indexes }) => [
        { name: `${db}.${table}`, kind: 'table', path: ['data', db, table] },
        ...indexes.map(index => ({
          name: `${db}.${table}.${index}`,
          kind: 'index',
          path: ['data', db, table, 'indexes'],
        })),
      ]),
    ]),
    ...servers.map(name => ({ name, kind: 'server', path: ['cluster'] })),
    ...databases.flatMap(tasksIn),
  ];
}

export function Search({ onClose }: { onClose: () => void }) {
  const element = useRef<HTMLDialogElement>(null);
  const [text, setText] = useState('');
  const [chosen, setChosen] = useState(0);
  const { value = [] } = useQuery(loadDestinations, []);
  useEffect(() => {
    element.current?.showModal();
  }, []);
  const found = useMemo(() => {
    const words = text.toLowerCase().split(/\s+/).filter(Boolean);
    // Prefix matches come first.
    const begins = (one: Destination): number =>
      Number(
        one.name
          .toLowerCase()
          .split('.')
          .some(part => part.startsWith(words[0] ?? '')),
      );
    const tasks = TASKS.filter(one => isAdmin.value || !one.isForAdmin);
    return [...[...PAGES, ...tasks].filter(one => canOpen(one.path[0]!)), ...value]
      .filter(one => words.every(word => one.name.toLowerCase().includes(word)))
      .sort((a, b) => begins(b) - begins(a))
      .slice(0, MAX_RESULTS);
  }, [text, value]);
  const open = (one: Destination | undefined): void => {
    if (one) {
      onClose();
      go(one.path, one.parameters);
      one.onOpen?.();
    }
  };
  const navigate = (event: KeyboardEvent): void => {
    if (event.key === 'Enter') {
      event.preventDefault(); // or it would press the button to which the focus returns
      open(found[chosen]);
    }
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step === undefined) return;
    event.preventDefault();
    const next = (chosen + step + found.length) % Math.max(found.length, 1);
    setChosen(next);
    document.getElementById(`found-${next}`)?.scrollIntoView({ block: 'nearest' });
  };
  return (
    <dialog class="palette" ref={element} onClose={onClose} aria-label="Search">
      <input
        autoFocus
        placeholder="Table, database, index, server, page or task"
        aria-label="Search"
        role="combobox"
        aria-expanded="true"
        aria-controls="found"
        aria-activedescendant={`found-${chosen}`}
        value={text}
        onInput={event => {
          setText(event.currentTarget.value);
          setChosen(0);
        }}
        onKeyDown={navigate}
      />
      <div role="listbox" id="found" aria-label="Found">
        {found.map((one, at) => (
          <div
            role="option"
            key={`${one.kind}${one.name}`}
            id={`found-${at}`}
            aria-selected={at === chosen}
            onClick={() => open(one)}
            onPointerMove={() => setChosen(at)}
          >
            <span class="truncate">{one.name}</span>
            <span class="muted">{one.kind}</span>
          </div>
        ))}
        {!found.length && (
          <p class="muted" style={{ padding: '8px' }}>
            Nothing found.
          </p>
        )}
      </div>
    </dialog>
  );
}
