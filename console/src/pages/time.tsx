import { useEffect, useState } from 'preact/hooks';
import { Empty } from '../components/controls';
import { Choice, useForm } from '../components/form';
import { EraseDialog } from '../components/erase';
import { ErrorMessage, Message } from '../components/message';
import { OpenRestore, openRestore } from '../components/restore';
import { SearchProgress } from '../components/log_search';
import { SelectorInput } from '../components/selectors';
import { iso } from '../components/strip';
import { TimeField } from '../components/timefield';
import { Undrop, describeDrop, describeOlder, useDropped } from '../data/dropped';
import { formatTime } from '../format';
import { go, href, viewAt, viewedMs, viewedTime, path, setParams, query } from '../state/route';
import { loadCatalog } from '../state/catalog';
import { activityError, hasHistory, refreshActivity, span } from '../state/activity';
import { useQuery } from '../state/query';
import { isAdmin } from '../state/session';
import { Comparison } from '../time/comparison';
import { LargeWrites } from '../time/large_writes';
import { PointInTime } from '../time/point_in_time';
import { UndoPage } from '../time/undo';
import { Timeline } from '../time/timeline';
import { WRITES, WritesPage } from '../time/writes';

/** Dropped tables that can be restored. */
function DroppedTables() {
  const { value } = useQuery(signal => loadCatalog(null, signal), []);
  const { shown, more } = useDropped(value);
  const [erased, setErased] = useState<string>();
  return shown.length === 0 ? null : (
    <section class="card">
      <header>
        <h2>Dropped tables</h2>
      </header>
      <ul class="list">
        {shown.map(drop => (
          <li key={`${drop.uuid}${drop.log_index}`} style={{ flexWrap: 'wrap' }}>
            <i class="dot bad" />
            <span class="grow truncate" style={{ minWidth: '120px' }}>
              {drop.table}
            </span>
            <span class="muted nowrap">{describeDrop(drop)}</span>
            <Undrop drop={drop} />
            <button
              class="button"
              onClick={() => {
                go(['data', ...drop.table.split('.')], { at: iso(Date.parse(drop.time) - 1) });
              }}
            >
              Browse
            </button>
            <button
              class="button"
              onClick={() => openRestore({ to: iso(Date.parse(drop.time) - 1), name: drop.table, isFixed: true })}
            >
              Restore …
            </button>
            <button class="button plain danger" onClick={() => setErased(drop.table)}>
              Erase rows …
            </button>
          </li>
        ))}
      </ul>
      {more > 0 && (
        <div class="muted">
          <Message text={describeOlder(more)} />
        </div>
      )}
      {erased && <EraseDialog table={erased} onClose={() => setErased(undefined)} />}
    </section>
  );
}

function ActivityStatus() {
  return (
    <>
      <SearchProgress table="activity" />
      <ErrorMessage error={activityError.value} />
      {activityError.value && (
        <button class="button" style={{ alignSelf: 'start' }} onClick={refreshActivity}>
          Load the timeline
        </button>
      )}
    </>
  );
}

export default function Time() {
  const [, name] = path.value;
  if (isAdmin.value && name === undefined) return <Past />;
  return name === undefined || name === WRITES ? <WritesPage /> : <UndoPage key={name} name={name} />;
}

const viewAtMs = (ms: number | null): void => viewAt(ms === null ? null : iso(ms));

function Compare({ from, to, onFrom }: { from: number; to: number | null; onFrom: (ms: number | null) => void }) {
  const form = useForm();
  const where = query.value.get('where') ?? '';
  return (
    <>
      <div class="row wrap fields" {...form.props}>
        <TimeField label="From" required value={from} onChange={onFrom} />
        <TimeField label="To" hint={to === null && 'Leave empty for now.'} value={to} onChange={viewAtMs} />
        <SelectorInput name="where" label="Only rows where" />
        {to !== null && (
          <button class="button" onClick={() => viewAt(null)}>
            To now
          </button>
        )}
        <button
          class="button"
          disabled={!form.isValid}
          onClick={() => openRestore({ to: iso(from), where, destination: where ? 'replace' : 'beside' })}
        >
          Restore to {formatTime(from, true)} …
        </button>
      </div>
      {form.isValid && <Comparison from={from} to={to} />}
    </>
  );
}

function Past() {
  const mode = query.value.has('from') ? 'two' : 'one';
  const from = Date.parse(query.value.get('from') ?? '') || null;
  const setFrom = (ms: number | null): void => setParams({ from: ms === null ? '' : iso(ms) });

  useEffect(refreshActivity, []);

  if (!span.value)
    return (
      <div class="page">
        <h1>Time</h1>
        {!activityError.value && <p class="muted">Loading the history …</p>}
        <ActivityStatus />
      </div>
    );
  if (!hasHistory.value)
    return (
      <div class="page">
        <h1>Time</h1>
        <Empty title="There is no history yet">
          <p>It begins with the first write.</p>
          <a class="button main" href={href(['backups'])}>
            Add a vault to retain it
          </a>
        </Empty>
      </div>
    );
  const at = viewedMs();
  const { low, high, activity } = span.value;
  const start = from ?? Math.max(low, (at ?? high) - (high - low) / 4);
  return (
    <div class="page">
      <header class="row wrap apart">
        <h1>Time</h1>
        <Choice
          label="Mode"
          value={mode}
          onChange={next =>
            next !== mode &&
            // The point in time is the start of the comparison, whose end waits in `to` meanwhile.
            setParams(
              next === 'two'
                ? { from: iso(at ?? start), at: query.value.get('to'), to: null }
                : { from: null, at: iso(start), to: viewedTime.value },
            )
          }
          options={[
            ['one', 'Point in time'],
            ['two', 'Compare'],
          ]}
        />
      </header>
      <ActivityStatus />
      <Timeline
        chosen={mode === 'one' ? at : start}
        until={mode === 'one' ? undefined : at}
        onChoose={ms => (mode === 'one' ? viewAtMs(ms) : setFrom(ms))}
      />
      {activity && at === null && mode === 'one' && <LargeWrites writes={activity.large} />}
      {mode === 'one' &&
        (at === null ? (
          <section class="card">
            <Empty title="Choose a time">
              <p>Click on the timeline, or type a time and press Enter.</p>
              <div style={{ textAlign: 'left' }}>
                <TimeField label="Time" value={null} onChange={viewAtMs} />
              </div>
            </Empty>
          </section>
        ) : (
          <PointInTime at={at} />
        ))}
      {mode === 'two' && <Compare from={start} to={at} onFrom={setFrom} />}
      {activity && activity.drops.length > 0 && <DroppedTables />}
      <OpenRestore />
    </div>
  );
}
