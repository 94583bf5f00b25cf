// Lists the queries that changed or deleted most rows, including those that do not fit on the time bar.
import { useState } from 'preact/hooks';
import { Tags } from '../components/selectors';
import { plural, formatTime } from '../format';
import type { LargeWriteRow } from '../reql/rows';
import { isActivityLoading } from '../state/activity';
import { href } from '../state/route';
import { isUndo, undoOf } from '../state/undos';
import { urlOf, describeCounts, isLoop, labelOf, touchedRows } from '../state/writes';
import { WRITES } from './writes';

const SHOWN = 8;
const RESERVED = 3; // places for queries, and as many for loops, so that neither kind hides the other

/** The writes that fit the short list. Only undos come after the routine ones. */
function largestOf(writes: LargeWriteRow[]): LargeWriteRow[] {
  const tierOf = (one: LargeWriteRow): number => (isUndo(one.query) ? 2 : Number(one.is_routine));
  const ranked = writes.toSorted((a, b) => tierOf(a) - tierOf(b) || touchedRows(b) - touchedRows(a));
  const reserved = [false, true].flatMap(kind =>
    ranked.filter(one => tierOf(one) === 0 && isLoop(one) === kind).slice(0, RESERVED),
  );
  return [...new Set([...reserved, ...ranked])].slice(0, SHOWN);
}

export function LargeWrites({ writes }: { writes: LargeWriteRow[] }) {
  const [isAll, setAll] = useState(false);
  const shown = (isAll ? writes : largestOf(writes)).toSorted((a, b) => Date.parse(b.time) - Date.parse(a.time));
  return (
    <section class="card">
      <header class="row wrap apart">
        <h2>Large writes</h2>
        <a href={href(['time', WRITES])}>Query history</a>
      </header>
      {writes.length === 0 ? (
        <p class="muted">
          {isActivityLoading.value ? 'Reading the log …' : 'No query has changed or deleted 20 or more rows.'}
        </p>
      ) : (
        <ul class="list writes dated">
          {shown.map(write => (
            <li key={write.query}>
              <span class="muted nowrap">{formatTime(Date.parse(write.time), true)}</span>
              <div class="grow">
                <a href={urlOf(write.query)}>
                  {labelOf(write.user)} {describeCounts(write)} of {write.tables.join(', ')}
                </a>
                {undoOf(write) && <span class="muted"> · undone</span>}
                {write.queries > 1 && <span class="muted"> · {plural(write.queries, 'query', 'queries')}</span>}
                {write.times > 1 && <span class="muted"> · {plural(write.times, 'time')} on that day</span>}
                <code class="muted truncate">{write.text}</code>
                <Tags of={write.tags} />
              </div>
            </li>
          ))}
        </ul>
      )}
      {writes.length > SHOWN && (
        <button class="button" style={{ marginTop: '12px' }} onClick={() => setAll(!isAll)}>
          {isAll ? 'Only the largest' : `All ${writes.length}`}
        </button>
      )}
    </section>
  );
}
