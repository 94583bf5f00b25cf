// The confirmation before a drop, or a write to a whole table.
import { count, plural } from '../format';
import { Dialog } from '../components/controls';
import type { CountedWrite } from './script/confirmation';

export interface Question {
  writes: CountedWrite[];
  answer: (isConfirmed: boolean) => void;
}

const capitalized = (word: string): string => word[0]!.toUpperCase() + word.slice(1);

function describe({ verb, kind, name, rows }: CountedWrite): string {
  const computed = `each ${kind} that the query selects`;
  if (verb === 'drop')
    return `Drop ${name ? `the ${kind} ${name}` : computed}${rows ? ` with ${plural(rows, 'row')}` : ''}`;
  const all = rows === 1 ? 'the only row' : `all ${rows === undefined ? '' : `${count(rows)} `}rows`;
  return `${capitalized(verb)} ${all} of ${name ?? computed}`;
}

export function ConfirmWrites({ writes, answer }: Question) {
  const only = writes.length === 1 ? writes[0] : undefined;
  const ofRows = writes.filter(write => write.verb !== 'drop').length;
  return (
    <Dialog
      title={only ? `${describe(only)}?` : 'Change whole tables?'}
      action={only ? `${capitalized(only.verb)} ${ofRows ? 'all rows' : only.kind}` : 'Run'}
      isDestructive
      onClose={() => answer(false)}
      onAction={async () => answer(true)}
    >
      {!only && (
        <ul class="list">
          {[...new Set(writes.map(describe))].map(text => (
            <li key={text}>{text}</li>
          ))}
        </ul>
      )}
      {ofRows > 0 && (
        <p>
          {only ? 'This write has' : 'These writes have'} no condition. To select rows, add <code>filter</code>,{' '}
          <code>get</code> or <code>getAll</code>.
        </p>
      )}
      {ofRows < writes.length && (
        <p>A drop removes all rows and indexes. Only admin can restore them, within the recovery window.</p>
      )}
    </Dialog>
  );
}
