// Reverts one change of a document.
//
// A field that any later version changed stays as it is now, unless just that field is requested. `rewinddb undo` does
// the same with whole queries, and also merges arrays.
import { type FieldChange, fieldChanges } from '../components/document';
import type { Row } from './documents';

const isSame = (one: unknown, other: unknown): boolean => JSON.stringify(one) === JSON.stringify(other);

const at = (row: unknown, path: string[]): unknown =>
  path.reduce<unknown>((value, name) => (value as Row | null | undefined)?.[name], row);

/** A copy of the row with the value at a path replaced; undefined removes it. */
function put(row: Row, [name = '', ...rest]: string[], value: unknown): Row {
  const next = { ...row };
  const inner = rest.length ? put((row[name] ?? {}) as Row, rest, value) : value;
  if (inner === undefined) delete next[name];
  else next[name] = inner;
  return next;
}

export interface Reverted {
  next: Row | null;
  /** Fields that are kept because they changed again, with their earlier and current values. */
  kept: FieldChange[];
}

type Maybe = Row | null;

/** before, after: the row around the change, or null if it did not exist. later: its later versions. field: only
 *  this one. */
export function withoutChange(before: Maybe, after: Maybe, later: Maybe[], now: Maybe, field?: string[]): Reverted {
  const isUntouched = (path: string[]): boolean => [...later, now].every(row => isSame(at(row, path), at(after, path)));
  if (before === null || after === null || now === null || (!field && later.includes(null))) {
    // The whole row was inserted or deleted.
    if (isUntouched([])) return { next: before, kept: [] };
    return { next: now, kept: isSame(now, before) ? [] : [{ path: ['the whole row'], old: before, new: now }] };
  }
  const kept: FieldChange[] = [];
  let next = now;
  for (const change of fieldChanges(before, after)) {
    if (field && !isSame(field, change.path)) continue;
    const value = at(now, change.path);
    if (isSame(value, change.old)) continue;
    if (field || isUntouched(change.path)) next = put(next, change.path, change.old);
    else kept.push({ path: change.path, old: change.old, new: value });
  }
  return { next, kept };
}
