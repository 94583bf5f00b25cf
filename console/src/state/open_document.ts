// The open document. It is part of the URL, so a link shows it and Back closes it.
import { computed } from '@preact/signals';
import type { DocumentRef } from './documents';
import { setParams, query } from './route';

/** undefined if no document is open or the URL is malformed. */
export const opened = computed<DocumentRef | undefined>(() => {
  try {
    const [db, table, key] = JSON.parse(query.value.get('document') ?? '') as [string, string, unknown];
    return { db, table, key };
  } catch {
    return undefined;
  }
});

export const openDocument = ({ db, table, key }: DocumentRef): void =>
  setParams({ document: JSON.stringify([db, table, key]) });

export const closeDocument = (): void => setParams({ document: null });
