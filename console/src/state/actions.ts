// Runs the console's actions, one click at a time.
//
// Invariant: only an action writes. `fetchNow` refuses writes, and the only other way is the `Writer` that an action
// receives here. Whatever its outcome, an action that has used its writer ends by loading the page's data again.
import { useEffect, useRef, useState } from 'preact/hooks';
import { count, plural } from '../format';
import { Unreachable } from '../reql/connection';
import type { JobDocument } from '../reql/rows';
import { type Term, system } from '../reql/terms';
import { type JobRequest, follow, newJobId, noteCancelled, show } from './jobs';
import { invalidate } from './query';
import { isUncertain, runQuery } from './session';
import { notifyError } from './toasts';

/** How long a control stays busy at least, so that the second click of a double click cannot start it again. */
const HOLD_MS = 350;
const DOUBLE_CLICK_MS = 1000;

/** A write was refused for a row. */
export class WriteRejected extends Error {}

/** A job has not succeeded, which its own view reports. */
class JobFailed extends Error {}

interface WriteResult {
  errors?: number;
  first_error?: string;
  inserted?: number;
  replaced?: number;
  deleted?: number;
}

class Writer {
  isUsed = false;

  /** Throws WriteRejected if it fails for a row. ifTaken: the message in place of that for a duplicate key. */
  async write<T>(term: Term, ifTaken?: string): Promise<T> {
    this.isUsed = true;
    const result = await runQuery<T & WriteResult>(term).catch((cause: Error) => {
      if (!(cause instanceof Unreachable)) throw cause;
      throw new Unreachable(
        'The server did not respond, so this may or may not have happened. Check before you repeat it.',
      );
    });
    const { errors = 1, first_error: reason, inserted = 0, replaced = 0, deleted = 0 } = result;
    if (reason === undefined) return result;
    if (ifTaken && reason.startsWith('Duplicate primary key')) throw new WriteRejected(ifTaken);
    const written = inserted + replaced + deleted;
    throw new WriteRejected(
      written ? `${plural(written, 'row')} written, and ${count(errors)} refused. The first error: ${reason}` : reason,
    );
  }

  /** Starts a job, whose dialog then shows its progress and its outcome. A job with a `place` is shown only there. */
  async start(request: JobRequest): Promise<void> {
    void follow(await this.#insert(request), request, request.place === undefined);
  }

  /** Runs a job to its end. Its dialog appears only if it does not succeed, or if the page is reloaded meanwhile. */
  async finish<T extends JobDocument>(request: JobRequest): Promise<T> {
    const id = await this.#insert(request);
    const ended = await follow(id, request, false, true);
    if (ended.end === 'successful') return ended.job as T;
    show(id);
    throw new JobFailed();
  }

  async cancel(table: JobRequest['table'], id: string): Promise<void> {
    const deletion = this.write<{ changes?: { old_val: JobDocument }[] }>(
      system(table).get(id).delete({ returnChanges: true }),
    );
    noteCancelled(
      id,
      deletion.then(({ changes }) => changes?.[0]?.old_val),
    );
    await deletion;
  }

  /** The ID is chosen here, so that the job can be found even if the response is lost. */
  async #insert({ table, row }: JobRequest): Promise<string> {
    const id = newJobId();
    try {
      await this.write(system(table).insert({ ...row, id }));
    } catch (failure) {
      if (!isUncertain(failure)) throw failure;
    }
    return id;
  }
}
export type { Writer };

/** A dialog stays open, without an error, if its action returns false. */
export type Action = (writer: Writer) => Promise<unknown> | void;

let beganMs = -Infinity;
// An action may close its dialog between the two clicks, and the second one must not hit whatever lay behind it.
addEventListener(
  'click',
  event => {
    if (event.detail < 2 || performance.now() - beganMs > DOUBLE_CLICK_MS) return;
    event.preventDefault();
    event.stopPropagation();
  },
  true,
);

export interface Runner {
  isBusy: boolean;
  /** Resolves to whether the action has succeeded. Does nothing while another one runs. */
  run: (action: Action) => Promise<boolean>;
}

/** onError: shows a failure while the control exists. Otherwise, a toast does. */
export function useAction(onError: (error: Error) => void = notifyError, holdMs = HOLD_MS): Runner {
  const [isBusy, setBusy] = useState(false);
  const now = useRef({ isBusy: false, isShown: true }).current;
  useEffect(
    () => () => {
      now.isShown = false;
    },
    [],
  );
  const run = async (action: Action): Promise<boolean> => {
    if (now.isBusy) return false;
    setBusy((now.isBusy = true));
    const writer = new Writer(),
      held = new Promise(done => setTimeout(done, holdMs));
    beganMs = performance.now();
    try {
      return (await action(writer)) !== false;
    } catch (failure) {
      if (!(failure instanceof JobFailed)) (now.isShown ? onError : notifyError)(failure as Error);
      return false;
    } finally {
      if (writer.isUsed) invalidate();
      void held.then(() => setBusy((now.isBusy = false)));
    }
  };
  return { isBusy, run };
}
