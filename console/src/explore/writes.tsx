// The confirmation before a write to a whole table, and the offer to undo a run's writes.
import { useState } from 'preact/hooks';
import { count, plural } from '../format';
import { Dialog, ErrorMessage } from '../components/controls';
import { Icon } from '../components/icons';
import type { WritesReport } from '../reql/rows';
import { r, system } from '../reql/terms';
import { fetchNow, session } from '../state/session';
import { urlOf } from '../state/writes';
import type { CountedWrite } from './script/confirmation';
import type { Written } from './script/execute';

const MARGIN_S = 5;

export interface Question {
  writes: CountedWrite[];
  answer: (isConfirmed: boolean) => void;
}

/** The times are the browser's. */
export type WritingRun = Written & { beganMs: number; endedMs: number };

const capitalized = (word: string): string => word[0]!.toUpperCase() + word.slice(1);

const describe = ({ verb, name, rows }: CountedWrite): string =>
  `${capitalized(verb)} all ${rows === undefined ? '' : `${count(rows)} `}rows of ${name ?? 'each table that the query selects'}`;

export function ConfirmWrites({ writes, answer }: Question) {
  const only = writes.length === 1 ? writes[0] : undefined;
  return (
    <Dialog
      title={only ? `${describe(only)}?` : 'Change whole tables?'}
      action={only ? `${capitalized(only.verb)} all rows` : 'Run'}
      isDestructive
      onClose={() => answer(false)}
      onAction={async () => answer(true)}
    >
      {!only && (
        <ul class="list">
          {writes.map(write => (
            <li key={describe(write)}>{describe(write)}</li>
          ))}
        </ul>
      )}
      <p>
        {only ? 'This write has' : 'These writes have'} no condition. To select rows, add <code>filter</code>,{' '}
        <code>get</code> or <code>getAll</code>.
      </p>
    </Dialog>
  );
}

/** Finds the IDs of a run's queries in the query history. Its times are relative, since the server has its own clock. */
async function queryIdsOf({ label, beganMs, endedMs }: WritingRun): Promise<string[]> {
  const sinceS = Math.ceil((Date.now() - beganMs) / 1000) + MARGIN_S,
    untilS = Math.floor((Date.now() - endedMs) / 1000) - MARGIN_S;
  const key = [`-${sinceS}s`, untilS > 0 ? `-${untilS}s` : 'latest', { user: session.value!.user }];
  const { writes, more, since } = await fetchNow<WritesReport>(system('writes').get(r.expr(key)));
  if (more) throw new Error('There were too many writes at that time. Select the queries in the query history.');
  const own = writes.filter(one => one.text.startsWith(`${label}: `) && one.inserted + one.changed + one.deleted > 0);
  if (!own.length)
    throw new Error(
      `The query history has no rows that this run changed.${since === null ? '' : ' It may begin after the run.'}`,
    );
  return own.map(one => one.query).reverse();
}

export function UndoOffer({ run }: { run: WritingRun }) {
  const [error, setError] = useState<Error>();
  const [isBusy, setBusy] = useState(false);
  const preview = (): void => {
    setError(undefined);
    setBusy(true);
    queryIdsOf(run)
      .then(ids => location.assign(urlOf(ids.join())), setError)
      .finally(() => setBusy(false));
  };
  return (
    <>
      <div class="note written" role="note" aria-label="Written rows">
        <span class="grow">
          {run.rows
            ? `This run wrote ${run.uncounted ? 'at least ' : ''}${plural(run.rows, 'row')}.`
            : 'This run may have written rows.'}
        </span>
        {run.label === null ? (
          <a href="#/time/writes">Undo in the query history</a>
        ) : (
          <button class="button" disabled={isBusy} onClick={preview}>
            <Icon name="undo" size={16} />
            Undo …
          </button>
        )}
      </div>
      <ErrorMessage error={error} />
    </>
  );
}
