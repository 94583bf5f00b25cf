// The live changefeed of a table.
import { useRef, useState } from 'preact/hooks';
import { ErrorMessage } from '../components/message';
import { plural, formatTime } from '../format';
import { Empty, Pill } from '../components/controls';
import { Changes } from '../components/document';
import { Drawer } from '../components/drawer';
import { r } from '../reql/terms';
import { useFeed } from '../state/feed';
import { closeDocument, openDocument, opened } from '../state/open_document';

interface Change {
  old_val: Record<string, unknown> | null;
  new_val: Record<string, unknown> | null;
  /** In place of both values, if the server has skipped changes. */
  error?: string;
  at: number;
  number: number;
}
const MAX_ENTRIES = 200;

export function Feed({ db, table, primaryKey }: { db: string; table: string; primaryKey: string }) {
  const [changes, setChanges] = useState<Change[]>([]);
  const [isPaused, setPaused] = useState(false);
  const total = useRef(0);
  const [openings, setOpenings] = useState(0);
  const error = useFeed<Change>(
    () => r.db(db).table(table).changes(),
    `${db}.${table}`,
    !isPaused,
    found => {
      if (!found.length) setOpenings(old => old + 1);
      const incoming = found.map(one => ({ ...one, at: Date.now(), number: (total.current += 1) }));
      setChanges(old => [...incoming.reverse(), ...old].slice(0, MAX_ENTRIES));
    },
  );
  return (
    <>
      <div class="row apart">
        <p class="muted" role="status">
          {isPaused ? 'Paused (new changes are not listed)' : 'Live'}: {plural(total.current, 'change')} since you
          opened this page
          {total.current > MAX_ENTRIES ? `, the newest ${MAX_ENTRIES} are shown` : ''}
          {openings > 1 && ', without those during pauses and lost connections'}
        </p>
        <button class="button" onClick={() => setPaused(!isPaused)}>
          {isPaused ? 'Resume' : 'Pause'}
        </button>
      </div>
      <ErrorMessage error={error} />
      {!changes.length ? (
        <Empty title="Waiting for changes" />
      ) : (
        <div class="card grow" style={{ overflow: 'auto' }}>
          <ul class="list">
            {changes.map(change => {
              if (change.error)
                return (
                  <li key={change.number} class="bad">
                    {change.error}
                  </li>
                );
              const row = change.new_val ?? change.old_val!;
              return (
                <li key={change.number} style={{ alignItems: 'start' }}>
                  <span class="muted nowrap">{formatTime(change.at, true)}</span>
                  <button
                    class="button plain id"
                    style={{ minHeight: '20px', padding: '0 8px' }}
                    onClick={() => openDocument({ db, table, key: row[primaryKey] })}
                  >
                    {JSON.stringify(row[primaryKey])}
                  </button>
                  <div class="grow">
                    {!change.old_val ? (
                      <Pill tone="good">inserted</Pill>
                    ) : !change.new_val ? (
                      <Pill>deleted</Pill>
                    ) : (
                      <Changes old={change.old_val} now={change.new_val} />
                    )}
                  </div>
                </li>
              );
            })}
          </ul>
        </div>
      )}
      {opened.value && <Drawer docRef={opened.value} onClose={closeDocument} />}
    </>
  );
}
