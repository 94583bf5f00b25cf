// Undo jobs: their result types, and which queries have been undone.
import { computed, signal } from '@preact/signals';
import { msOf } from '../format';
import type { ConflictPage, UndoJob } from '../reql/rows';
import { r, system } from '../reql/terms';
import { fetchNow } from './session';

export const sumOf = (counts: Record<string, number>): number =>
  Object.values(counts).reduce((sum, rows) => sum + rows, 0);

type Done = Pick<
  UndoJob,
  'id' | 'state' | 'queries' | 'undo' | 'requested_by' | 'finished' | 'since' | 'until' | 'address'
> &
  Pick<UndoJob, 'user' | 'tables' | 'keys' | 'only_fields' | 'ignore_fields' | 'where' | 'tags'>;

const isPartial = (undo: Done): boolean =>
  [undo.tables, undo.keys, undo.only_fields, undo.ignore_fields].some(list => list.length) ||
  (undo.queries.length > 0 && Boolean(undo.since ?? undo.until ?? undo.address ?? undo.where ?? undo.tags));

/** Successful undos that covered their queries completely, newest first. */
const done = signal<Done[]>([]);

/** By the ID of their own writes, also partial and failed ones. */
const undos = signal(new Map<Done['undo'], Done>());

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
        'user',
        'where',
        'tags',
      )
      .orderBy(r.desc('finished')),
  );
  undos.value = new Map(found.map(one => [one.undo, one]));
  done.value = found.filter(one => one.state === 'successful' && !isPartial(one));
}

/** The undos that have not been undone themselves. */
const standing = computed(() =>
  done.value.reduce<Done[]>(
    (newer, one) => (newer.some(({ queries }) => queries.includes(one.undo!)) ? newer : [...newer, one]),
    [],
  ),
);

interface Write {
  query: string;
  time: string;
  until?: string;
  user: string;
  address: string;
  tags?: Record<string, string> | undefined;
}

/** Whether an undo has selected a write by its tags. */
function coversByTags(undo: Done, { time, until = time, user, address, tags }: Write): boolean {
  const selected = Object.entries(undo.tags ?? {});
  return (
    selected.length > 0 &&
    !undo.where &&
    selected.every(([name, value]) => tags?.[name] === value) &&
    (undo.user ?? user) === user &&
    (undo.address ?? address) === address &&
    !(Date.parse(time) < Math.round(msOf(undo.since))) &&
    Date.parse(until) <= Math.round(msOf(undo.until ?? undo.finished))
  );
}

/** The undo that has reverted a write, if any. */
export const undoOf = (write: Write): Done | undefined =>
  standing.value.find(undo => undo.queries.includes(write.query) || coversByTags(undo, write));

/** The tags by which an undo selected its writes. The log has only their names, which an erasure need not remove. */
export const selectedTags = (query: string): Done['tags'] => undos.value.get(query)?.tags;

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

export const isUndo = (query: string): boolean => undos.value.has(query);
