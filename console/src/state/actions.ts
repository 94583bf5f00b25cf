// Runs the console's actions, one click at a time.
//
// Invariant: only an action changes data or settings. `fetchNow` refuses writes, so it takes the `Writer` that an action
// receives here. (`previewJob` also writes, but only the row of its own dry run.) Whatever its outcome, an action that
// has used its writer ends by loading the page's data again.
import { useEffect, useRef, useState } from 'preact/hooks';
import { count, plural } from '../format';
import { QueryError } from '../reql/connection';
import { Unreachable } from '../reql/http';
import type { JobDocument } from '../reql/rows';
import { type Raw, type Term, system } from '../reql/terms';
import { type JobRequest, follow, newId, noteCancelled, show } from './jobs';
import { invalidate, pause } from './query';
import { isUncertain, runQuery } from './session';
import { notify, notifyError } from './toasts';

/** How long a control stays busy at least, so that the second click of a double click cannot start it again. */
const HOLD_MS = 350;
const DOUBLE_CLICK_MS = 1000;
const REPEAT_FOR_MS = 20_000,
  REPEAT_PAUSE_MS = 1000;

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
  warnings?: string[];
}

interface WriteOptions {
  /** The message in place of that for a duplicate key. */
  ifTaken?: string;
  runOptions?: Record<string, Raw>;
  /** False sends it once, without a key. That is for what keys do not cover, such as branches, and for secrets, since
   *  the log keeps a key with its result and a hash of its query. */
  repeats?: boolean;
}

/** Sends a write under an idempotency key, and repeats it after a lost connection or a failover. Throws Unreachable if
 *  it stays unknown whether it was applied. */
async function sendWrite<T>(term: Term, { runOptions, repeats = true }: WriteOptions): Promise<T> {
  const send = (key = {}): Promise<T> => runQuery<T>(term, { ...runOptions, ...key }, { isPatient: true });
  if (!repeats) return send();
  const key = { idempotency_key: `console ${newId()}` },
    endMs = performance.now() + REPEAT_FOR_MS;
  let lost: unknown; // the failure of an attempt that may have been applied
  for (; ; await pause(REPEAT_PAUSE_MS)) {
    try {
      return await send(key);
    } catch (failure) {
      const outcome = failure instanceof QueryError ? failure.outcome : undefined;
      // A proxy of RethinkDB has no keys, and neither has a cluster during an upgrade.
      if (outcome?.code === 'keys_unavailable') return send();
      if (!(failure instanceof Unreachable || outcome?.retryable)) throw failure;
      if (isUncertain(failure)) lost = failure;
      if (performance.now() > endMs) throw lost ?? failure;
    }
  }
}

export const isDuplicateKey = (message: string): boolean => message.startsWith('Duplicate primary key');

class Writer {
  isUsed = false;

  /** Throws WriteRejected if it fails for a row. */
  async write<T>(term: Term, options: WriteOptions = {}): Promise<T> {
    this.isUsed = true;
    const result = await sendWrite<T & WriteResult>(term, options).catch((cause: Error) => {
      if (!(cause instanceof Unreachable)) throw cause;
      throw new Unreachable(
        'The server did not respond, so this may or may not have happened. Check before you repeat it.',
      );
    });
    const { errors = 1, first_error: reason, inserted = 0, replaced = 0, deleted = 0 } = result;
    for (const warning of result.warnings ?? []) notify(warning);
    if (reason === undefined) return result;
    if (options.ifTaken && isDuplicateKey(reason)) throw new WriteRejected(options.ifTaken);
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
    const id = newId();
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

const CONTROLS = 'a, button, label, summary, [role=row], [role=option]';
let beganMs = -Infinity,
  clicked: { control: Element | null; label: string | undefined } | undefined;

function swallow(event: Event): void {
  event.preventDefault();
  event.stopPropagation();
}

// The second click of a double click counts only on an unchanged control that has started no action, such as "Next".
// The first one may have closed a dialog, or turned "Pause" into "Resume".
addEventListener(
  'click',
  event => {
    const control = (event.target as Element).closest(CONTROLS),
      label = control?.textContent;
    if (event.detail === 1) clicked = { control, label };
    const isSame = control === clicked?.control && label === clicked.label;
    if (event.detail > 1 && (!isSame || performance.now() - beganMs < DOUBLE_CLICK_MS)) swallow(event);
  },
  true,
);
// A held Enter would press each button that gets the focus, or run a query again and again.
addEventListener(
  'keydown',
  event => {
    const isNewline =
      (event.target as Element).matches('textarea, .editor') && !(event.ctrlKey || event.metaKey || event.shiftKey);
    if (event.key === 'Enter' && event.repeat && !isNewline) swallow(event);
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
      held = pause(holdMs);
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
