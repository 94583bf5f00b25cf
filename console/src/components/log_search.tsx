// Requests that search the log. One that takes long shows its progress, and can be cancelled.
import { signal } from '@preact/signals';
import { r, system } from '../reql/terms';
import { fetchNow } from '../state/session';
import { Meter } from './controls';

type SearchedTable = 'writes' | 'activity' | 'history' | 'differences';
interface Search {
  table: SearchedTable;
  control: AbortController;
  percent: number;
}

const POLL_MS = 1000;
const slow = signal<Search[]>([]);

export class Cancelled extends Error {}

/** Reads the row that a table computes for a key. Throws Cancelled if the user cancels that. */
export async function search<T>(table: SearchedTable, key: unknown[], outer?: AbortSignal): Promise<T> {
  const control = new AbortController();
  const abort = (): void => control.abort();
  const others = (): Search[] => slow.peek().filter(one => one.control !== control);
  const poll = async (): Promise<void> => {
    const progress = system(table).get(r.expr(['progress', key]));
    const found = await fetchNow<{ percent: number | null }>(progress).catch(() => null); // the search reports it
    if (control.signal.aborted) return;
    slow.value = [...others(), { table, control, percent: found?.percent ?? 0 }];
    timer = setTimeout(poll, POLL_MS);
  };
  let timer = setTimeout(poll, POLL_MS);
  outer?.addEventListener('abort', abort);
  try {
    return await fetchNow<T>(system(table).get(r.expr(key)), {}, control.signal);
  } catch (error) {
    throw control.signal.aborted ? new Cancelled('The search was cancelled.') : error;
  } finally {
    abort();
    outer?.removeEventListener('abort', abort);
    clearTimeout(timer);
    slow.value = others();
  }
}

export function SearchProgress({ table }: { table: SearchedTable }) {
  const running = slow.value.filter(one => one.table === table);
  if (!running.length) return null;
  const percent = Math.min(...running.map(one => one.percent));
  return (
    <div class="row" role="status">
      <div class="grow">
        <Meter percent={percent} label="Progress of the search" />
      </div>
      <span class="muted nowrap">{Math.round(percent)} % of the log</span>
      <button type="button" class="button" onClick={() => running.forEach(one => one.control.abort())}>
        Cancel
      </button>
    </div>
  );
}
