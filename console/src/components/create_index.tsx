// The button that creates an advised index.
import { useState } from 'preact/hooks';
import type { IndexAdvice } from '../reql/rows';
import { type Term, r } from '../reql/terms';
import { fetchNow } from '../state/session';
import { notify, notifyError } from './controls';

/** field: the names that lead to the indexed field. */
type Advice = Omit<IndexAdvice, 'query'>;

export function CreateIndex({
  advice: { db, table, index, field },
  onCreated,
}: {
  advice: Advice;
  onCreated: () => void;
}) {
  const [isBusy, setBusy] = useState(false);
  const create = (): void => {
    setBusy(true);
    fetchNow(
      r
        .db(db)
        .table(table)
        .indexCreate(index, (row: Term) => field.reduce((part, name) => part(name), row)),
    )
      .then(() => {
        notify(`Building the index ${index} of ${db}.${table}.`);
        onCreated();
      }, notifyError)
      .finally(() => setBusy(false));
  };
  return (
    <button class="button" disabled={isBusy} onClick={create}>
      Create the index
    </button>
  );
}
