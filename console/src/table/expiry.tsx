// The row expiry of a table, in its Settings tab.
import { useState } from 'preact/hooks';
import { ActionButton } from '../components/action';
import { Confirm, Dialog, Pill } from '../components/controls';
import { SelectField } from '../components/form';
import { ErrorMessage } from '../components/message';
import { plural } from '../format';
import type { ExpiryConfig } from '../reql/rows';
import { r } from '../reql/terms';
import type { Action } from '../state/actions';
import { useQuery } from '../state/query';
import { query, setParams } from '../state/route';
import { fetchNow } from '../state/session';

const MAX_COUNTED = 10_000;
const EARLIEST_S = -1e10;

/** Shows how many rows expiry by this index would delete at once. */
function DueRows({ db, table, index }: { db: string; table: string; index: string }) {
  const rows = r.db(db).table(table).between(r.epochTime(EARLIEST_S), r.now(), { index });
  const { value, error } = useQuery(
    signal => fetchNow<number>(rows.limit(MAX_COUNTED).count(), {}, signal),
    [db, table, index],
  );
  if (value === undefined) return <ErrorMessage error={error} />;
  return (
    <p class="note">
      {value === MAX_COUNTED && 'At least '}
      {plural(value, 'row')} will be deleted at once.
    </p>
  );
}

export function Expiry({
  db,
  table,
  indexes,
  expiry,
}: {
  db: string;
  table: string;
  indexes: string[];
  expiry: ExpiryConfig | undefined;
}) {
  const [index, setIndex] = useState(
    query.value.get('expiry') === 'resume' && expiry?.paused ? expiry.index : undefined,
  ); // while the dialog is open
  const { value: timeless } = useQuery(
    async signal =>
      expiry &&
      fetchNow<number | null>(r.db(db).table(table).status()('never_expiring_rows').default(null), {}, signal),
    [db, table, expiry?.index],
  );
  const save =
    (next: ExpiryConfig | null): Action =>
    writer =>
      writer.write(r.db(db).table(table).config().update({ expiry: next }));
  return (
    <section class="card c12 stack expiry">
      <header class="row wrap apart">
        <h2>
          Row expiry{' '}
          {expiry &&
            (expiry.paused ? (
              <Pill>paused</Pill>
            ) : (
              <Pill tone={timeless ? 'bad' : 'good'}>running{timeless ? ', but not for all rows' : ''}</Pill>
            ))}
        </h2>
        <div class="row wrap">
          {expiry && !expiry.paused ? (
            <ActionButton name="pause" action={save({ ...expiry, paused: true })}>
              Pause
            </ActionButton>
          ) : (
            <button
              class="button"
              name="start"
              disabled={!indexes.length}
              onClick={() => setIndex(expiry?.index ?? '')}
            >
              {expiry ? 'Resume' : 'Set up'}
            </button>
          )}
          {expiry && (
            <Confirm
              class="button danger"
              name="remove"
              title={`Remove the row expiry of ${table}?`}
              action="Remove"
              onAction={save(null)}
            >
              <p>Rows are then kept after their time has passed.</p>
            </Confirm>
          )}
        </div>
      </header>
      {expiry ? (
        <p>
          Rows are deleted when their time in the index <code>{expiry.index}</code> has passed.
        </p>
      ) : (
        <p class="muted">Deletes each row when its time has passed. It needs an index of those times.</p>
      )}
      {!!timeless && (
        <p class="bad" role="alert">
          At least {plural(timeless, 'row')} will never expire, because the index has a number or a string in place of a
          time.
        </p>
      )}
      {index !== undefined && (
        <Dialog
          title={`Expire rows of ${table}?`}
          action={expiry ? 'Resume' : 'Start'}
          onClose={() => {
            setIndex(undefined);
            setParams({ expiry: null });
          }}
          onAction={save({ index, paused: false })}
        >
          <SelectField
            label="Index of the expiry times"
            prompt="Choose an index"
            options={indexes}
            value={index}
            onChange={setIndex}
          />
          {index !== '' && <DueRows key={index} db={db} table={table} index={index} />}
        </Dialog>
      )}
    </section>
  );
}
