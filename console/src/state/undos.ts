// Taking back what queries wrote: what it would do, and what was taken back already.
import { computed, signal } from '@preact/signals';
import { r, system } from '../reql/terms';
import type { Job } from './server';
import { askNow } from './session';
import type { Written } from './writes';

/** A value that somebody has changed again since the query. What is missing was not there. */
export interface Conflict {
  table: string;
  key: unknown;
  field: string;
  before?: unknown;
  after?: unknown;
  now?: unknown;
}

interface ConflictPage {
  conflicts: Conflict[];
  next: number | null;
}

/** A value that gets its old one; field: "" for the whole row. */
export interface Returned {
  table: string;
  key: unknown;
  field: string;
  now?: unknown;
  then?: unknown;
}

/** A row of `undos`. fields: in how many rows each field gets its old value. returned: the first of them. */
export interface Undo extends Job {
  phase: string | null;
  queries: string[];
  undo: string | null;
  taken_back: (Pick<Written, 'query' | 'time' | 'user' | 'address' | 'text'> & { rows: number })[];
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
}

export const sumOf = (counts: Record<string, number>): number =>
  Object.values(counts).reduce((sum, rows) => sum + rows, 0);

type Done = Pick<Undo, 'id' | 'queries' | 'undo' | 'requested_by' | 'finished'> & {
  tables?: string[];
  keys?: unknown[];
};

/** Those that were not limited to some tables or keys, the newest first. */
export const done = signal<Done[]>([]);

export async function lookForUndos(): Promise<void> {
  const found = await askNow<Done[]>(
    system('undos')
      .filter({ state: 'successful', dry_run: false, into: null })
      .pluck('id', 'queries', 'undo', 'requested_by', 'finished', 'tables', 'keys')
      .orderBy(r.desc('finished')),
  );
  done.value = found.filter(one => !one.tables?.length && !one.keys?.length);
}

/** The queries that are taken back, by the undo that did it. An undo that was taken back itself counts no more. */
export const takenBack = computed<Map<string, Done>>(() => {
  const found = new Map<string, Done>();
  for (const one of done.value)
    if (one.undo === null || !found.has(one.undo)) for (const query of one.queries) found.set(query, one);
  return found;
});

/** All conflicts of an undo with `keep_conflicts`, as JSON Lines. */
export async function conflictLines(id: string): Promise<string[]> {
  const lines: string[] = [];
  for (let offset: number | null = 0; offset !== null;) {
    const page: ConflictPage | null = await askNow<ConflictPage | null>(
      system('undo_conflicts').get(r.expr([id, offset])),
    );
    if (page === null) throw new Error('The server has discarded the list of conflicts. Try again.');
    for (const conflict of page.conflicts) lines.push(`${JSON.stringify(conflict)}\n`);
    offset = page.next;
  }
  return lines;
}

export const isUndo = (query: string): boolean => done.value.some(one => one.undo === query);
