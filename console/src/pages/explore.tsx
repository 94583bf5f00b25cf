import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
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
import type { Running } from '../explore/run';
import { earlier, runs, showRun, startRun } from '../explore/runs';
import { SourceError } from '../explore/script/source';
import type { Tab } from '../explore/storage';
import { TabRow, useTabs } from '../explore/tabs';
import { UndoOffer } from '../explore/undo_offer';
import { ConfirmWrites } from '../explore/writes';
import { Drawer } from '../components/drawer';
import { checkForm } from '../components/form';
import { Icon } from '../components/icons';
import { iso } from '../components/strip';
import { TimeField } from '../components/timefield';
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
  const { latest: run, previous } = runs.value.get(tabs.chosen.id) ?? {};
  const { error, isBusy, isPaused, running, stopped, question, written, output } = run?.state ?? {};
  const shown = run?.state.result ? run : previous;
  const { result, from } = shown?.state ?? {};
  const [editorError, setEditorError] = useState<Error>();
  const [view, setView] = useState<View>('table');
  const [showsHistory, setShowsHistory] = useState(false);
  const [hasSelection, setHasSelection] = useState(false);
  const known = useQuery(signal => loadCatalog(viewedTime.value, signal), [viewedTime.value]);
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
  const button = useAction(); // it is Run or Stop, and the second click of a double click must not press the other
  const selector = useRef<HTMLSelectElement>(null);
  const start = (): void => {
    if (database === null) return selector.current?.focus();
    if (!editor.current || !checkForm(selector.current!)) return;
    const tab = tabs.change({ database, at: viewedTime.value });
    const request = { ...tab, database, selection: editor.current.selection(), isProfiled: view === 'profile' };
    startRun(tab.id, request, text => tabs.remember({ ...request, text }));
  };
  useLayoutEffect(() => {
    const offset = run?.request.selection?.from ?? 0;
    const isMarked = error instanceof SourceError && editor.current?.text() === run!.request.text;
    editor.current?.mark(
      isMarked ? [{ from: offset + error.from, to: offset + error.to, message: error.message }] : [],
    );
  }, [error]);

  // The editor outlives a render, so its callbacks read the latest values from this ref.
  const latest = useRef({ databases, database, start, tabs, run });
  latest.current = { databases: known.value ?? latest.current.databases, database, start, tabs, run };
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
        run: () => latest.current.start(),
        stop: () => {
          const isRunning = latest.current.run?.state.isBusy ?? false;
          if (isRunning) latest.current.run!.stop();
          return isRunning;
        },
        earlier: () => latest.current.tabs.navigate(-1),
        later: () => latest.current.tabs.navigate(1),
        changed: text => latest.current.tabs.change({ text }),
        selected: setHasSelection,
      });
      editor.current.focus();
    }, setEditorError);
    return () => {
      isActive = false;

      editor.current?.destroy();
    };
  }, []);

  const open = async (row: unknown): Promise<void> => {
    const [db, table] = from!;
    const primaryKey =
      tablesOf(db).find(one => one.name === table)?.primaryKey ?? (await primaryKeyOf(db, table).catch(notifyError));
    const key = (row as Row | null)?.[primaryKey ?? ''];
    if (key !== undefined && latest.current.run === run) openDocument({ db, table, key });
  };
  const at = viewedMs();
  return (
    <div
      class="page full explore"
      onKeyDown={event => {
        if (event.key === 'Escape' && isBusy && !question) run!.stop();
      }}
    >
      <h1 class="sr-only">Explore</h1>
      <TabRow {...tabs} />
      <div class="editor" ref={container} />
      <div class="row wrap" data-form>
        <button
          class={isBusy ? 'button' : 'button main'}
          aria-disabled={button.isBusy}
          onClick={() => void button.run(isBusy ? run!.stop : start)}
        >
          <Icon name={isBusy ? 'stop' : 'play'} size={16} />
          {isBusy ? 'Stop' : hasSelection ? 'Run selection' : 'Run'}
          <span class="wide-only" style={{ opacity: 0.8, fontWeight: 400 }}>
            {isBusy ? 'Esc' : 'Ctrl Enter'}
          </span>
        </button>
        {earlier.value.length > 0 && (
          <button class="button" aria-expanded={showsHistory} onClick={() => setShowsHistory(!showsHistory)}>
            Earlier
          </button>
        )}
        {result?.isFeed && result.isOpen && (
          <button class="button" onClick={shown!.togglePause}>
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
        <div class="row" hidden={openBranch !== null}>
          <span class="muted nowrap">as of</span>
          <TimeField label="Viewed time" isBare value={at} onChange={ms => viewAt(ms === null ? null : iso(ms))} />
        </div>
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
          earlier={earlier.value}
          onChoose={one => {
            tabs.recall({ ...one.request, text: one.text.trim() });
            showRun(chosen.id, { latest: one });
            setShowsHistory(false);
          }}
        />
      )}
      <ErrorMessage error={editorError ?? error} />
      {question && <ConfirmWrites {...question} />}
      {written && <UndoOffer key={written.beganMs} run={written} />}
      {output && (
        <pre class="card output" role="log" aria-label="Output" tabIndex={0}>
          {output}
        </pre>
      )}
      {result?.slowQuery && shown === run && <IndexAdvice query={result.slowQuery} />}
      {!result && !error && !isBusy && !output && (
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
          key={chosen.id}
          result={result}
          view={view}
          onView={setView}
          onMore={shown!.more}
          onAll={shown!.all}
          onStop={shown!.stop}
          onOpen={from && open}
          isStale={shown !== run}
        />
      )}
      {opened.value && <Drawer docRef={opened.value} onClose={closeDocument} />}
    </div>
  );
}
