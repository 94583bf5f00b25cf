// The button that creates an advised index.
import { useState } from 'preact/hooks';
import type { IndexAdvice } from '../reql/rows';
import { type Term, r } from '../reql/terms';
import { fetchNow } from '../state/session';
import { notify, notifyError } from './controls';

/** field: the names that lead to the indexed field. */
type Advice = Omit<IndexAdvice, 'query'>;

/** The paths of the indexed fields. A compound index has several. */
const pathsOf = ({ field, more_fields }: Advice): string[][] => [field, ...(more_fields ?? [])];

/** The indexed fields as text, such as `user, sent.at`. */
export const fieldsOf = (advice: Advice): string =>
  pathsOf(advice)
    .map(path => path.join('.'))
    .join(', ');

export function CreateIndex({ advice, onCreated }: { advice: Advice; onCreated: () => void }) {
  const { db, table, index } = advice;
  const keyOf = (row: Term) => {
    const fields = pathsOf(advice).map(path => path.reduce((part, name) => part(name), row));
    return fields.length === 1 ? fields[0] : fields;
  };
  const [isBusy, setBusy] = useState(false);
  const create = (): void => {
    setBusy(true);
    fetchNow(r.db(db).table(table).indexCreate(index, keyOf))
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
