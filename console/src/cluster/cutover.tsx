// Cutover from a replicated RethinkDB, rollback, and the end of reverse replication.
import { useState } from 'preact/hooks';
import { ErrorMessage, Message } from '../components/message';
import { count, plural, msOf, formatTime } from '../format';
import { Dialog } from '../components/controls';
import type { Action } from '../state/actions';
import { previewJob } from '../state/jobs';
import { ON_REQUEST, useQuery } from '../state/query';
import type { CutoverJob, ReverseStatus } from '../reql/rows';
import { notify } from '../state/toasts';

type Step = 'cut_over' | 'cut_back' | 'finish';

const TEXTS: Record<Step, { title: string; action: string; text: string }> = {
  cut_over: {
    title: 'Cut over to this server?',
    action: 'Cut over',
    text: 'Clients of this port pause briefly, and then this server serves them. Every change is replicated back to RethinkDB, so you can roll back at any time.',
  },
  cut_back: {
    title: 'Roll back to RethinkDB?',
    action: 'Roll back',
    text: 'Clients of this port pause briefly, and then RethinkDB serves them again.',
  },
  finish: {
    title: 'Finish the cutover?',
    action: 'Finish',
    text: 'Reverse replication stops, so you cannot roll back any more. RethinkDB can then be shut down.',
  },
};

function CutoverDialog({ action, onClose }: { action: Step; onClose: () => void }) {
  const texts = TEXTS[action];
  const { value, error, isLoading, reload } = useQuery(
    signal => previewJob<CutoverJob>('cut_overs', { action }, signal),
    [action],
    ON_REQUEST,
  );
  const problems = value?.problems ?? [];
  const isBlocked = problems.some(problem => problem.fatal);
  const run: Action = async writer => {
    const row = { action, accept: problems.length > 0 };
    const done = await writer.finish<CutoverJob>({ table: 'cut_overs', title: texts.title.replace('?', ''), row });
    notify(done.held_ms === null ? 'Done.' : `Done. Clients waited for ${count(done.held_ms)} ms.`);
  };
  return (
    <Dialog
      title={texts.title}
      action={problems.length && !isBlocked ? `${texts.action} anyway` : texts.action}
      isDestructive={action === 'finish'}
      isReady={value !== undefined && !isLoading && !isBlocked}
      onClose={onClose}
      onAction={run}
    >
      <p>{texts.text}</p>
      <div class="stack tight" aria-live="polite">
        {isLoading && <p class="muted">Running checks …</p>}
        <ErrorMessage error={error} />
        {value && !problems.length && <p>All checks passed.</p>}
        {problems.length > 0 && (
          <ul>
            {problems.map(problem => (
              <li key={problem.message}>
                <div class={problem.fatal ? 'bad' : ''}>
                  <Message text={`${problem.message} ${problem.remedy}`} />
                </div>
              </li>
            ))}
          </ul>
        )}
        {problems.length > 0 && (
          <button type="button" class="link" onClick={reload}>
            Check again
          </button>
        )}
      </div>
    </Dialog>
  );
}

/** The cutover buttons of a source, and the state of reverse replication. */
export function CutoverControls({ isInSync, replaced }: { isInSync: boolean; replaced: ReverseStatus | undefined }) {
  const [action, setAction] = useState<Step>();
  return (
    <>
      {replaced && (
        <p>
          Cut over to this server at {formatTime(msOf(replaced.since))}.{' '}
          {replaced.behind === 0 && 'All changes are replicated back.'}
          {Boolean(replaced.behind) && `${plural(replaced.behind!, 'change')} not yet replicated back.`}
        </p>
      )}
      {replaced?.problems.map(text => (
        <p class="bad" key={text}>
          {text}
        </p>
      ))}
      <div class="row wrap">
        {replaced ? (
          <>
            <button class="button" onClick={() => setAction('cut_back')}>
              Roll back
            </button>
            <button class="button plain danger" onClick={() => setAction('finish')}>
              Finish the cutover
            </button>
          </>
        ) : (
          <button class="button" disabled={!isInSync} onClick={() => setAction('cut_over')}>
            Cut over
          </button>
        )}
      </div>
      {action && <CutoverDialog action={action} onClose={() => setAction(undefined)} />}
    </>
  );
}
