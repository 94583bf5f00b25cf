// Write queries as recorded in the log, and links to their pages.
import { count, plural } from '../format';
import type { LargeWriteRow } from '../reql/rows';

/** The fields that large writes and the query history have in common. */
export type WriteQuery = Omit<LargeWriteRow, 'times' | 'is_routine'>;

/** The link to a query's undo page. It drops the viewed time. */
export function urlOf(query: string, selectors: Record<string, string> = {}): string {
  const search = new URLSearchParams(selectors).toString();
  return `#/time/${encodeURIComponent(query)}${search && `?${search}`}`;
}

/** The path segment of the undo page, in place of query IDs, for all writes that its selectors match. */
export const SELECTED = 'selected';

export const labelOf = (user: string): string => user || 'An unknown user';

/** The number of existing rows that a query changed or deleted. */
export const touchedRows = ({ changed, deleted }: WriteQuery): number => changed + deleted;

/** Whether each query wrote about one row, as an application's ordinary traffic does. */
export const isLoop = (write: WriteQuery): boolean => 2 * write.queries > touchedRows(write);

/** A short summary of row counts. */
export function describeCounts({
  inserted,
  changed,
  deleted,
}: Pick<WriteQuery, 'inserted' | 'changed' | 'deleted'>): string {
  const parts = [
    [changed, 'changed'],
    [deleted, 'deleted'],
    [inserted, 'inserted'],
  ] as const;
  const message = parts.filter(([rows]) => rows);
  if (message.length === 1) return `${message[0]![1]} ${plural(message[0]![0], 'row')}`;
  return message.map(([rows, word]) => `${word} ${count(rows)}`).join(', ') || 'wrote no rows';
}

/** The client's address, or the number of addresses; empty if unknown. */
export const describeAddresses = ({ address, addresses = 1 }: { address: string; addresses?: number }): string =>
  addresses > 1 ? `${count(addresses)} addresses` : address;

/** Whether the server has logged a write for an erasure, such as "erase 50 keys in shop.users". */
export const isErasure = ({ text }: { text: string }): boolean =>
  /^erase ([\d,]+ keys? in|the dropped rows of) \S+$/.test(text);
