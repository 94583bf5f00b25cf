// The lists of schedules and jobs on the Backups page.
import { ActionButton } from '../components/action';
import { Message } from '../components/message';
import { restoreSeconds } from '../components/outcomes';
import { count, msOf, seconds, formatTime } from '../format';
import { Confirm, Pill } from '../components/controls';
import { Icon } from '../components/icons';
import type { BackupJob, ScheduleDocument, ScheduleStatus, TaskJob } from '../reql/rows';
import { type Term, system } from '../reql/terms';
import { mayWriteSystem } from '../state/permissions';
import { JOB_LABELS, describeCron } from './forms';

export type Schedule = Omit<ScheduleDocument, 'last_due_ms'> & ScheduleStatus;

export function Schedules({ schedules }: { schedules: Schedule[] }) {
  if (!schedules.length) return <p class="muted">There are no schedules yet.</p>;
  const schedule = (one: Schedule): Term => system('backup_schedules').get(one.id);
  return (
    <ul class="list">
      {schedules.map(one => (
        <li key={one.id}>
          <span class="grow">
            <strong>{JOB_LABELS[one.full ? 'full' : one.action] ?? one.action}</strong> {describeCron(one.cron)},{' '}
            {one.timezone.split('/').at(-1)!.replaceAll('_', ' ')}
            <br />
            <span class="muted wraps">
              {one.name}, {one.enabled ? `next ${formatTime(msOf(one.next_run))}` : 'paused'}
            </span>
          </span>
          {mayWriteSystem('backup_schedules') && (
            <>
              <ActionButton
                class="button plain"
                action={writer => writer.write(schedule(one).update({ enabled: !one.enabled }))}
              >
                {one.enabled ? 'Pause' : 'Resume'}
              </ActionButton>
              <Confirm
                class="button plain icon"
                label={`Remove ${one.name}`}
                button={<Icon name="close" size={16} />}
                title={`Remove the schedule ${one.name}?`}
                action="Remove"
                onAction={writer => writer.write(schedule(one).delete())}
              >
                <p>It starts no more jobs. Existing backups are kept.</p>
              </Confirm>
            </>
          )}
        </li>
      ))}
    </ul>
  );
}

export function Jobs({ jobs }: { jobs: (BackupJob | TaskJob)[] }) {
  if (!jobs.length) return <p class="muted">None yet.</p>;
  return (
    <table class="plain stacks">
      <thead>
        <tr>
          <th>Requested</th>
          <th>Job</th>
          <th>State</th>
          <th class="right">Rows</th>
          <th class="right">Duration</th>
          <th>By</th>
        </tr>
      </thead>
      <tbody>
        {[...jobs]
          .sort((a, b) => msOf(b.requested) - msOf(a.requested))
          .slice(0, 15)
          .map(one => (
            <tr key={one.id}>
              <td class="nowrap">{formatTime(msOf(one.requested), true)}</td>
              <td>{'task' in one ? (JOB_LABELS[one.task] ?? one.task) : `Backup ${one.name}`}</td>
              <td>
                {one.state === 'failed' ? (
                  <div class="bad">
                    <Message text={`Failed: ${one.error}`} />
                  </div>
                ) : one.state === 'successful' ? (
                  <Pill tone="good">done</Pill>
                ) : (
                  `${one.state} ${Math.round(one.percent)} %`
                )}
              </td>
              <td class="right" data-label="Rows">
                {count(one.rows)}
              </td>
              <td class="right nowrap">{one.seconds === null ? '' : seconds(restoreSeconds(one) ?? one.seconds)}</td>
              <td data-label="By">{one.requested_by}</td>
            </tr>
          ))}
      </tbody>
    </table>
  );
}
