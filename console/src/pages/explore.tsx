import { useEffect, useRef, useState } from 'preact/hooks';
import { ErrorMessage } from '../components/message';
import { formatTime } from '../format';
import { type Editor, type CompletionSource, makeEditor } from '../explore/editor';
import { Hints } from '../explore/hints';
import { History } from '../explore/history';
import { IndexAdvice } from '../explore/index_advice';
import { useAction } from '../state/actions';
import { openBranch } from '../state/branch';
import { language } from '../explore/language';
import { Results, type View } from '../explore/results';
import { type Running, useRunner } from '../explore/run';
import type { Tab } from '../explore/storage';
import { TabRow, useTabs } from '../explore/tabs';
import { UndoOffer } from '../explore/undo_offer';
import { ConfirmWrites } from '../explore/writes';
import { Drawer } from '../components/drawer';
import { Icon } from '../components/icons';
import { iso } from '../components/strip';
import { TimeInput } from '../components/timefield';
import { r } from '../reql/terms';
import { useQuery } from '../state/query';
import type { Row } from '../state/documents';
import { viewAt, viewedTime, viewedMs } from '../state/route';
import { type DatabaseName, type TableName, loadCatalog, primaryKeyOf } from '../state/catalog';
import { closeDocument, openDocument, opened } from '../state/open_document';
import { fetchNow } from '../state/session';
import { notifyError } from '../state/toasts';

const SAMPLE = 20; // documents sampled for field completion

/** Cached field names for completion, by "db.table". */
const fields = new Map<string, Promise<string[]>>();

function fieldsOf(db: string, table: string): Promise<string[]> {
  const name = `${db}.${table}`;
  const found =
    fields.get(name) ??
    fetchNow<Row[]>(r.db(db).table(table).limit(SAMPLE).coerceTo('array')).then(
      rows => [...new Set(rows.flatMap(row => Object.keys(row)))],
      () => [],
    );
  fields.set(name, found);
  return found;
}

/** The elapsed time of a running query. */
function Elapsed({ began, label }: Running) {
  const [now, setNow] = useState(performance.now());
  useEffect(() => {
    const timer = setInterval(() => setNow(performance.now()), 100);
    return () => clearInterval(timer);
  }, []);
  return (
    <span class="elapsed">
      Running for {(Math.max(0, now - began) / 1000).toFixed(1)} s{label && `, ${label}`}
    </span>
  );
}

/** The database in which a tab runs. Null if the user has to select it. */
function databaseOf({ database }: Tab, loaded: DatabaseName[] | undefined): string | null {
  if (database === null && (!loaded || loaded.length > 1)) return null;
  const databases = loaded ?? [];
  const filled = databases.filter(one => one.tables.length);
  return database ?? (filled.find(one => one.name === 'test') ?? filled[0] ?? databases[0])?.name ?? 'test';
}

export default function Explore() {
  const container = useRef<HTMLDivElement>(null);
  const editor = useRef<Editor | undefined>(undefined);
  const tabs = useTabs(editor);
  const runner = useRunner(tabs.remember);
  const { result, error, isBusy, isPaused, from, running, stopped } = runner;
  const [ranIn, setRanIn] = useState<number>();
  const [view, setView] = useState<View>('table');
  const [showsHistory, setShowsHistory] = useState(false);
  const [hasSelection, setHasSelection] = useState(false);
  const known = useQuery(signal => loadCatalog(viewedTime.value === null, signal), [viewedTime.value]);
  const databases = known.value ?? [];
  const { chosen } = tabs;
  const database = databaseOf(chosen, known.value);
  useEffect(() => {
    if (chosen.text && known.value && chosen.database !== database) tabs.change({ database });
  });
  const isGone =
    typeof chosen.database === 'string' &&
    known.value?.length &&
    !known.isLoading &&
    chosen.database !== 'rethinkdb' &&
    !databases.some(one => one.name === database);
  const starting = useAction(); // the button turns into Stop, which the second click of a double click must not press
  const selector = useRef<HTMLSelectElement>(null);
  const run = (): void => {
    if (database === null) return selector.current?.focus();
    if (!editor.current) return;
    const tab = tabs.change({ database, at: viewedTime.value });
    setRanIn(tab.id);
    void runner.run(editor.current, { ...tab, database }, view === 'profile');
  };

  // The editor outlives a render, so its callbacks read the latest values from this ref.
  const latest = useRef({ databases, database, run, tabs, runner });
  latest.current = { databases: known.value ?? latest.current.databases, database, run, tabs, runner };
  const tablesOf = (db: string): TableName[] =>
    latest.current.databases.find((one: DatabaseName) => one.name === db)?.tables ?? [];
  useEffect(() => {
    let isActive = true;
    const completions: CompletionSource = {
      database: () => latest.current.database ?? '',
      databases: () => latest.current.databases.map(one => one.name),
      tables: db => tablesOf(db).map(one => one.name),
      indexes: (db, table) => tablesOf(db).find(one => one.name === table)?.indexes ?? [],
      fields: fieldsOf,
    };
    language().then(({ terms }) => {
      if (!isActive) return;
      editor.current = makeEditor(container.current!, latest.current.tabs.chosen.text, terms, completions, {
        run: () => latest.current.run(),
        stop: () => {
          const { isBusy: isRunning, stop } = latest.current.runner;
          if (isRunning) stop();
          return isRunning;
        },
        earlier: () => latest.current.tabs.navigate(-1),
        later: () => latest.current.tabs.navigate(1),
        changed: text => latest.current.tabs.change({ text }),
        selected: setHasSelection,
      });
      editor.current.focus();
    }, runner.fail);
    return () => {
      isActive = false;
      latest.current.runner.stop();
      editor.current?.destroy();
    };
  }, []);

  const open = async (row: unknown): Promise<void> => {
    const [db, table] = from!;
    const primaryKey =
      tablesOf(db).find(one => one.name === table)?.primaryKey ?? (await primaryKeyOf(db, table).catch(notifyError));
    const key = (row as Row | null)?.[primaryKey ?? ''];
    if (key !== undefined && latest.current.runner.from === from) openDocument({ db, table, key });
  };
  const at = viewedMs();
  return (
    <div
      class="page full explore"
      onKeyDown={event => {
        if (event.key === 'Escape' && isBusy && !runner.question) runner.stop();
      }}
    >
      <h1 class="sr-only">Explore</h1>
      <TabRow {...tabs} />
      <div class="editor" ref={container} />
      <div class="row wrap">
        {isBusy && !starting.isBusy ? (
          <button class="button" onClick={runner.stop}>
            <Icon name="stop" size={16} />
            Stop<kbd class="wide-only">Esc</kbd>
          </button>
        ) : (
          <button class="button main" aria-disabled={starting.isBusy} onClick={() => void starting.run(run)}>
            <Icon name="play" size={16} />
            {hasSelection ? 'Run selection' : 'Run'}
            <span class="wide-only" style={{ opacity: 0.8, fontWeight: 400 }}>
              Ctrl Enter
            </span>
          </button>
        )}
        {runner.earlier.length > 0 && (
          <button class="button" aria-expanded={showsHistory} onClick={() => setShowsHistory(!showsHistory)}>
            Earlier
          </button>
        )}
        {result?.isFeed && result.isOpen && (
          <button class="button" onClick={() => runner.pause(!isPaused)}>
            {isPaused ? 'Resume' : 'Pause'}
          </button>
        )}
        <label class="row">
          <span class="muted">in</span>
          <select
            aria-label="Database"
            ref={selector}
            value={database ?? ''}
            onChange={event => tabs.change({ database: event.currentTarget.value })}
          >
            {[...new Set([...databases.map(one => one.name), database])].map(name => (
              <option key={name} value={name ?? ''} disabled={name === null}>
                {name ?? 'Select …'}
              </option>
            ))}
          </select>
        </label>
        <label class="check">
          <input
            type="checkbox"
            name="atomic"
            checked={chosen.isAtomic}
            onChange={event => tabs.change({ isAtomic: event.currentTarget.checked })}
          />
          Atomic
        </label>
        <label class="row" hidden={openBranch !== null}>
          <span class="muted">as of</span>
          <TimeInput label="Viewed time" value={at} onChange={ms => viewAt(ms === null ? null : iso(ms))} />
        </label>
        {at === null ? (
          <span class="muted" hidden={openBranch !== null}>
            now
          </span>
        ) : (
          <span class="past">{formatTime(at, true)}</span>
        )}
        {running && <Elapsed {...running} />}
        {stopped && (
          <span class="muted" role="status">
            {stopped}
          </span>
        )}
      </div>
      {(isGone || (database === null && known.value)) && (
        <p class="note" role="note" aria-label="Missing database">
          <Icon name="warning" />
          <span class="grow">
            {database === null
              ? 'This query was stored without its database. Select the database in which it should run.'
              : `This query was written for the database ${database}, which ${viewedTime.value === null ? 'no longer exists' : 'did not exist at the viewed time'}. Select another one to run it there.`}
          </span>
        </p>
      )}
      {showsHistory && (
        <History
          earlier={runner.earlier}
          onChoose={one => {
            tabs.recall(one);
            setRanIn(tabs.chosen.id);
            runner.showAgain(one);
            setShowsHistory(false);
          }}
        />
      )}
      <ErrorMessage error={error} />
      {runner.question && <ConfirmWrites {...runner.question} />}
      {runner.written && <UndoOffer key={runner.written.beganMs} run={runner.written} />}
      {runner.output && (
        <pre class="card output" role="log" aria-label="Output" tabIndex={0}>
          {runner.output}
        </pre>
      )}
      {result?.slowQuery && !runner.isStale && <IndexAdvice query={result.slowQuery} />}
      {!result && !error && !isBusy && !runner.output && (
        <Hints
          tables={databases.find(one => one.name === database)?.tables.map(one => one.name) ?? []}
          onChoose={text => {
            editor.current?.setText(text);
            editor.current?.focus();
          }}
        />
      )}
      {result && (
        <Results
          result={result}
          view={view}
          onView={setView}
          onMore={runner.more}
          onAll={runner.all}
          onStop={runner.stop}
          onOpen={from && open}
          isStale={runner.isStale || ranIn !== tabs.chosen.id}
        />
      )}
      {opened.value && <Drawer docRef={opened.value} onClose={closeDocument} />}
    </div>
  );
}
