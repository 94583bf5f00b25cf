// The offer to undo a run's writes.
//
// Invariant: there is no Undo while something that the run dropped is still gone. The run may have copied those rows,
// and the undo would delete the only copy.
import type { Signal } from '@preact/signals';
import { ActionButton } from '../components/action';
import { ErrorMessage } from '../components/message';
import { plural } from '../format';
import { Icon } from '../components/icons';
import type { ChangeRow, WriteRow, WritesReport } from '../reql/rows';
import { r, system } from '../reql/terms';
import type { Action } from '../state/actions';
import { ON_REQUEST, useQuery } from '../state/query';
import { fetchNow, session, isAdmin } from '../state/session';
import { urlOf } from '../state/writes';
import type { Written } from './script/execute';

const MARGIN_S = 5;
const MAX_CHANGES = 100; // that the server lists for one query

/** The times are the browser's. */
export type WritingRun = Written & { beganMs: number; endedMs: number; restored: Signal<ChangeRow[]> };

/** Finds a run's queries in the query history. Its times are relative, since the server has its own clock. */
async function historyOf({ label, beganMs, endedMs }: WritingRun): Promise<WritesReport> {
  const sinceS = Math.ceil((Date.now() - beganMs) / 1000) + MARGIN_S,
    untilS = Math.floor((Date.now() - endedMs) / 1000) - MARGIN_S;
  const key = [`-${sinceS}s`, untilS > 0 ? `-${untilS}s` : 'latest', { user: session.value!.user }];
  const report = await fetchNow<WritesReport>(system('writes').get(r.expr(key)));
  if (report.more) throw new Error('There were too many writes at that time. Select the queries in the query history.');
  return { ...report, writes: report.writes.filter(one => one.text.startsWith(`${label}: `)) };
}

/** Newest first, the order in which they can be restored. The drop of a database stands for its tables. */
function dropsOf(writes: WriteRow[]): ChangeRow[] {
  if (writes.some(one => one.changes.length >= MAX_CHANGES))
    throw new Error('This run changed too many tables to list them. Restore the dropped ones on the Data page.');
  const drops = writes.flatMap(one => one.changes).filter(one => one.change === 'dropped');
  const databases = drops.filter(one => one.what === 'database');
  const tables = drops.filter(one => one.what === 'table' && !databases.some(db => db.log_index === one.log_index));
  return [...databases, ...tables].sort((a, b) => b.log_index - a.log_index);
}

const targetOf = (drop: ChangeRow): string => `before-drop:${drop.name}@${drop.log_index}`;
const namesOf = (drops: ChangeRow[]): string => drops.map(one => one.name).join(', ');

export function UndoOffer({ run }: { run: WritingRun }) {
  const restored = run.restored.value;
  const hasRows = run.rows + run.uncounted > 0;
  const hasUnknownDrops = run.drops > 0 && (run.label === null || !isAdmin.value); // only admin's history has drops
  const drops = useQuery(
    async () => (run.drops && !hasUnknownDrops ? dropsOf((await historyOf(run)).writes) : []),
    [],
    ON_REQUEST,
  );
  const isGone = (drop: ChangeRow): boolean => !restored.some(one => targetOf(one) === targetOf(drop));
  const gone = drops.value?.filter(isGone) ?? [];
  const mayUndo = hasRows && (!run.drops || (!hasUnknownDrops && drops.value !== undefined && !gone.length));
  const restore =
    (drop: ChangeRow): Action =>
    async writer => {
      await writer.finish({
        table: 'restores',
        title: `Undrop ${drop.name}`,
        row: { to: targetOf(drop), [drop.what]: drop.name },
      });
      run.restored.value = [...run.restored.value, drop];
    };
  const preview = async (): Promise<void> => {
    const { writes, since } = await historyOf(run);
    if (run.drops && dropsOf(writes).some(isGone)) return drops.reload(); // a stopped query has dropped it since
    const own = writes.filter(one => one.inserted + one.changed + one.deleted > 0).reverse();
    if (!own.length)
      throw new Error(
        `The query history has no rows that this run changed.${since === null ? '' : ' It may begin after the run.'}`,
      );
    location.assign(urlOf(own.map(one => one.query).join()));
  };
  const sentences = [
    run.rows > 0 && `This run wrote ${run.uncounted ? 'at least ' : ''}${plural(run.rows, 'row')}.`,
    !run.rows && hasRows && 'This run may have written rows.',
    gone.length > 0 && `${hasRows ? 'It' : 'This run'} dropped ${namesOf(gone)}.`,
    gone.length > 0 && hasRows && 'Restore that first, because an undo could delete the only copy of its rows.',
    restored.length > 0 && `Restored ${namesOf(restored)}.`,
    hasUnknownDrops && hasRows && 'Before you undo it in the query history, admin has to restore whatever it dropped.',
  ].filter(Boolean);
  return (
    <>
      {sentences.length > 0 && (
        <div class="note written" role="note" aria-label="Written rows">
          <span class="grow">{sentences.join(' ')}</span>
          {gone.map(drop => (
            <ActionButton key={targetOf(drop)} action={restore(drop)}>
              Restore {drop.name}
            </ActionButton>
          ))}
          {mayUndo &&
            (run.label === null ? (
              <a href="#/time/writes">Undo in the query history</a>
            ) : (
              <ActionButton action={preview}>
                <Icon name="undo" size={16} />
                Undo …
              </ActionButton>
            ))}
        </div>
      )}
      <ErrorMessage error={drops.error} />
    </>
  );
}
