// The button that creates an advised index.
import type { IndexAdvice } from '../reql/rows';
import { type Term, r } from '../reql/terms';
import type { Action } from '../state/actions';
import { may } from '../state/permissions';
import { notify } from '../state/toasts';
import { ActionButton } from './action';

/** field: the names that lead to the indexed field. */
type Advice = Omit<IndexAdvice, 'query'>;

/** The paths of the indexed fields. A compound index has several. */
const pathsOf = ({ field, more_fields }: Advice): string[][] => [field, ...(more_fields ?? [])];

/** The indexed fields as text, such as `user, sent.at`. */
export const fieldsOf = (advice: Advice): string =>
  pathsOf(advice)
    .map(path => path.join('.'))
    .join(', ');

export function CreateIndex({ advice }: { advice: Advice }) {
  const { db, table, index } = advice;
  const keyOf = (row: Term) => {
    const fields = pathsOf(advice).map(path => path.reduce((part, name) => part(name), row));
    return fields.length === 1 ? fields[0] : fields;
  };
  const create: Action = async writer => {
    await writer.write(r.db(db).table(table).indexCreate(index, keyOf));
    notify(`Building the index ${index} of ${db}.${table}.`);
  };
  return may('config', db, table) ? <ActionButton action={create}>Create the index</ActionButton> : null;
}
