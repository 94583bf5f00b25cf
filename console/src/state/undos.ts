// Undo jobs: their result types, and which queries have been undone.
import { computed, signal } from '@preact/signals';
import { r, system } from '../reql/terms';
import type { Job } from './server';
import { fetchNow } from './session';
import type { WriteQuery } from './writes';

/** A value that was changed again after the query. A missing property means that the value did not exist. */
export interface Conflict {
  table: string;
  key: unknown;
  field: string;
  before?: unknown;
  after?: unknown;
  now?: unknown;
  /** For a conflict with a unique index: the primary key of the row that has the same key. */
  holder?: unknown;
}

interface ConflictPage {
  conflicts: Conflict[];
  next: number | null;
}

/** A value that the undo reverts. field: "" is the whole row. */
export interface Returned {
  table: string;
  key: unknown;
  field: string;
  now?: unknown;
  then?: unknown;
}

/** A row of `undos`. fields: the number of rows in which each field is reverted. returned: the first of those
 *  values. */
export interface Undo extends Job {
  phase: string | null;
  queries: string[];
  undo: string | null;
  taken_back: (Pick<WriteQuery, 'query' | 'time' | 'user' | 'address' | 'text'> & { rows: number })[];
  changed: number;
  inserted: number;
  deleted: number;
  unchanged: number;
  fields: Record<string, number>;
  returned: Returned[];
  in_conflict: Record<string, number>;
  conflicts: Conflict[];
  left_out: Record<string, number>;
  warnings: string[];
  /** The IDs of atomic queries that are not reverted, because a part of them conflicts. */
  kept?: string[];
  more_kept?: number;
}

export const sumOf = (counts: Record<string, number>): number =>
  Object.values(counts).reduce((sum, rows) => sum + rows, 0);

type Done = Pick<Undo, 'id' | 'queries' | 'undo' | 'requested_by' | 'finished'> & {
  tables?: string[];
  keys?: unknown[];
};

/** Successful undos that were not limited to tables or keys, newest first. */
export const done = signal<Done[]>([]);

export async function loadUndos(): Promise<void> {
  const found = await fetchNow<Done[]>(
    system('undos')
      .filter({ state: 'successful', dry_run: false, into: null })
      .pluck('id', 'queries', 'undo', 'requested_by', 'finished', 'tables', 'keys')
      .orderBy(r.desc('finished')),
  );
  done.value = found.filter(one => !one.tables?.length && !one.keys?.length);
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

export const isUndo = (query: string): boolean => done.value.some(one => one.undo === query);
