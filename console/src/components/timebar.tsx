// The time bar at the top of every page, from the earliest restorable time to now. It selects the viewed time.
// In a branch, it shows the branch's name instead.
import { formatTime } from '../format';
import { Outdated } from '../state/query';
import { viewAt, viewedTime, viewedMs, page, path } from '../state/route';
import { activityError, hasHistory, span } from '../state/activity';
import { openBranch } from '../state/branch';
import { isAdmin } from '../state/session';
import { Icon } from './icons';
import { Strip, iso } from './strip';

const SHOWS_NOW = new Set(['overview', 'queries', 'branches', 'backups', 'cluster', 'logs']);

export function TimeBar() {
  const at = viewedMs();
  if (openBranch !== null)
    return (
      <section class="note branch-bar" aria-label="Branch">
        <Icon name="branches" />
        <span class="grow">
          You are in the branch <strong>{openBranch}</strong>. Changes affect only this branch.
        </span>
        <a class="button" href={`./#/branches/${encodeURIComponent(openBranch)}`}>
          Diff
        </a>
        <a class="button" href="./#/branches">
          Leave
        </a>
      </section>
    );
  const isElsewhere = page.value === 'time' && path.value.length === 1; // the Time page has its own timeline
  const isLoading = isAdmin.value && span.value === null && !activityError.value; // reserve the space, to avoid a layout shift
  if (viewedTime.value === null && (isElsewhere || !(hasHistory.value || isLoading))) return null;
  return (
    <section class="time" aria-label="Time">
      {viewedTime.value !== null && (
        <div class="viewing" role="status">
          <Icon name="time" />
          <span>
            Viewing {at === null ? viewedTime.value : formatTime(at, true)}, read-only.
            {SHOWS_NOW.has(page.value) && ' This page shows the current state.'}
          </span>
          <button class="button" onClick={() => viewAt(null)}>
            Back to now
          </button>
        </div>
      )}
      {activityError.value instanceof Outdated && !isElsewhere && (
        <p class="muted">This timeline is from {formatTime(activityError.value.loadedMs, true)}.</p>
      )}
      {isLoading && !isElsewhere && <div class="strip" aria-busy="true" />}
      {span.value && !isElsewhere && (
        <Strip
          span={span.value}
          chosen={at}
          label="Viewed time"
          onChoose={ms => viewAt(ms === null ? null : iso(ms))}
        />
      )}
    </section>
  );
}
