// Undo jobs: their result types, and which queries have been undone.
import { computed, signal } from '@preact/signals';
import type { ConflictPage, UndoJob } from '../reql/rows';
import { r, system } from '../reql/terms';
import { fetchNow } from './session';

export const sumOf = (counts: Record<string, number>): number =>
  Object.values(counts).reduce((sum, rows) => sum + rows, 0);

type Done = Pick<
  UndoJob,
  'id' | 'state' | 'queries' | 'undo' | 'requested_by' | 'finished' | 'since' | 'until' | 'address'
> &
  Pick<UndoJob, 'tables' | 'keys' | 'only_fields' | 'ignore_fields' | 'where' | 'tags'>;

const isPartial = (undo: Done): boolean =>
  [undo.tables, undo.keys, undo.only_fields, undo.ignore_fields].some(list => list.length) ||
  (undo.queries.length > 0 && Boolean(undo.since ?? undo.until ?? undo.address ?? undo.where ?? undo.tags));

/** Successful undos that covered their queries completely, newest first. */
export const done = signal<Done[]>([]);

const undoIds = signal(new Set<Done['undo']>()); // also those of partial and failed undos

export async function loadUndos(): Promise<void> {
  const found = await fetchNow<Done[]>(
    system('undos')
      .filter({ dry_run: false, into: null })
      .pluck(
        'id',
        'state',
        'queries',
        'undo',
        'requested_by',
        'finished',
        'tables',
        'keys',
        'only_fields',
        'ignore_fields',
        'since',
        'until',
        'address',
        'where',
        'tags',
      )
      .orderBy(r.desc('finished')),
  );
  undoIds.value = new Set(found.map(one => one.undo));
  done.value = found.filter(one => one.state === 'successful' && !isPartial(one));
}

/** Maps each undone query to its undo. An undo that was itself undone does not count. */
export const undoneQueries = computed<Map<string, Done>>(() => {
  const found = new Map<string, Done>();
  for (const one of done.value)
    if (one.undo === null || !found.has(one.undo)) for (const query of one.queries) found.set(query, one);
  return found;
});

/** All conflicts of an undo with `keep_conflicts`, as JSON Lines. */
export async function conflictLines(id: string): Promise<string[]> {
  const lines: string[] = [];
  for (let offset: number | null = 0; offset !== null;) {
    const page: ConflictPage | null = await fetchNow<ConflictPage | null>(
      system('undo_conflicts').get(r.expr([id, offset])),
    );
    if (page === null) throw new Error('The server has discarded the list of conflicts. Try again.');
    for (const conflict of page.conflicts) lines.push(`${JSON.stringify(conflict)}\n`);
    offset = page.next;
  }
  return lines;
}

export const isUndo = (query: string): boolean => undoIds.value.has(query);
