// Vaults, base backups, schedules and drills.
import { useState } from 'preact/hooks';
import { count, msOf, seconds, formatTime } from '../format';
import { Dialog, Empty, Pill, ErrorMessage, notifyError } from '../components/controls';
import { Icon } from '../components/icons';
import { type JobTable, Progress, startJob } from '../components/jobs';
import { type Term, r, system } from '../reql/terms';
import { useQuery } from '../state/query';
import { refreshActivity } from '../state/activity';
import { type Job, type Task, type Vault, refresh, canReadSystem, serverStatus } from '../state/server';
import { fetchNow, write } from '../state/session';
import { Calendar, Drills, StoredBackups, VaultCard } from '../backups/cards';
import { AddSchedule, AddVault, JOB_LABELS, describeCron } from '../backups/forms';

interface Schedule {
  id: string;
  name: string;
  cron: string;
  timezone: string;
  action: string;
  full?: boolean;
  enabled: boolean;
  next_run: unknown;
  vaults: string[];
}

interface PageData {
  backups: Job[];
  tasks: Task[];
  schedules: Schedule[];
}

export default function Backups() {
  const { value, error, reload } = useQuery(
    signal =>
      fetchNow<PageData>(
        r.expr({
          backups: system('backups')
            .coerceTo('array')
            .orderBy(r.desc('requested'))
            .limit(200)
            .pluck(
              'id',
              'name',
              'state',
              'percent',
              'error',
              'requested',
              'finished',
              'seconds',
              'rows',
              'bytes',
              'requested_by',
            ),
          tasks: system('backup_tasks').coerceTo('array').orderBy(r.desc('requested')).limit(200),
          schedules: system('backup_schedules').coerceTo('array').orderBy('name'),
        }),
        {},
        signal,
      ),
    [],
    5,
  );
  const [dialog, setDialog] = useState<'vault' | 'schedule'>();
  const [target, setTarget] = useState<Vault>();
  const [job, setJob] = useState<{ table: JobTable; id: string; title: string }>();
  if (canReadSystem.value === false)
    return (
      <div class="page">
        <h1>Backups</h1>
        <Empty title="You do not have permission to view backups">
          <p>
            They are shown to users who can read the database <code>rethinkdb</code>.
          </p>
        </Empty>
      </div>
    );
  const vaults = serverStatus.value?.vaults ?? [];
  const start = async (table: JobTable, title: string, row: Record<string, unknown>): Promise<void> => {
    try {
      setJob({ table, title, id: await startJob(table, row) });
    } catch (failure) {
      notifyError(failure);
    }
  };
  const change = async (term: Term): Promise<void> => {
    try {
      await write(term);
      refresh();
      reload();
    } catch (failure) {
      notifyError(failure);
    }
  };
  const drills =
    value?.tasks.filter(one => one.task === 'drill' && one.state !== 'running' && one.state !== 'queued') ?? [];
  const schedule = (one: Schedule): Term => system('backup_schedules').get(one.id);
  return (
    <div class="page">
      <header class="row wrap apart">
        <h1>Backups</h1>
        {vaults.length > 0 && (
          <div class="row wrap">
            <button class="button" onClick={() => setDialog('vault')}>
              <Icon name="plus" size={16} />
              Vault
            </button>
            <button class="button" onClick={() => void start('backups', 'Full backup', { full: true })}>
              Full backup
            </button>
            <button class="button main" onClick={() => void start('backups', 'Backup', {})}>
              Back up now
            </button>
          </div>
        )}
      </header>
      <ErrorMessage error={error} />
      {serverStatus.value && !vaults.length && (
        <section class="card">
          <Empty title="There is no vault yet">
            <p>
              A vault is a directory, bucket or remote host that receives every change within a second. With one, you
              can restore any point in time.
            </p>
            <button class="button main" onClick={() => setDialog('vault')}>
              Add the first vault
            </button>
          </Empty>
        </section>
      )}
      <div class="cards">
        {vaults.map(vault => (
          <VaultCard
            key={vault.id}
            vault={vault}
            tasks={value?.tasks ?? []}
            onRemove={() => setTarget(vault)}
            onPause={() => void change(system('vaults').get(vault.id).update({ pause: !vault.pause }))}
            onDrill={() =>
              void start('backup_tasks', `Verification of ${vault.name}`, { task: 'verify', vaults: [vault.name] })
            }
          />
        ))}
      </div>
      {vaults.length > 0 && value && (
        <div class="columns">
          <section class="card c4">
            <header>
              <h2>Base backups</h2>
            </header>
            <Calendar backups={value.backups} />
          </section>
          <section class="card c4">
            <header>
              <h2>Drills</h2>
              <button class="button" onClick={() => void start('backup_tasks', 'Drill', { task: 'drill' })}>
                Run a drill now
              </button>
            </header>
            {drills.length ? (
              <Drills drills={drills} />
            ) : (
              <p class="muted">
                A drill restores the latest state into scratch space and compares it with the server. It shows that
                recovery works, and how long it takes.
              </p>
            )}
          </section>
          <section class="card c4">
            <header>
              <h2>Schedules</h2>
              <button class="button" onClick={() => setDialog('schedule')}>
                <Icon name="plus" size={16} />
                Add
              </button>
            </header>
            {!value.schedules.length && <p class="muted">There are no schedules yet.</p>}
            <ul class="list">
              {value.schedules.map(one => (
                <li key={one.id}>
                  <span class="grow">
                    <strong>{JOB_LABELS[one.full ? 'full' : one.action] ?? one.action}</strong> {describeCron(one.cron)}
                    , {one.timezone.split('/').at(-1)!.replaceAll('_', ' ')}
                    <br />
                    <span class="muted">{one.enabled ? `next ${formatTime(msOf(one.next_run))}` : 'paused'}</span>
                  </span>
                  <button
                    class="button plain"
                    onClick={() => void change(schedule(one).update({ enabled: !one.enabled }))}
                  >
                    {one.enabled ? 'Pause' : 'Resume'}
                  </button>
                  <button
                    class="button plain icon"
                    aria-label={`Remove ${one.name}`}
                    onClick={() => void change(schedule(one).delete())}
                  >
                    <Icon name="close" size={16} />
                  </button>
                </li>
              ))}
            </ul>
          </section>
          <section class="card c12 scroll">
            <header>
              <h2>Stored backups</h2>
              {vaults.some(vault => vault.inventory?.images.at(-1)?.depends_on) && (
                <button
                  class="button"
                  onClick={() => void start('backup_tasks', 'Consolidation', { task: 'consolidate' })}
                >
                  Consolidate
                </button>
              )}
            </header>
            <StoredBackups vaults={vaults} />
          </section>
          <section class="card c12 scroll">
            <header>
              <h2>Jobs</h2>
            </header>
            <table class="plain">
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
                {[...value.backups, ...value.tasks]
                  .sort((a, b) => msOf(b.requested) - msOf(a.requested))
                  .slice(0, 15)
                  .map(one => (
                    <tr key={one.id}>
                      <td class="nowrap">{formatTime(msOf(one.requested), true)}</td>
                      <td>{'task' in one ? String(one.task) : `backup ${one.name}`}</td>
                      <td>
                        {one.state === 'failed' ? (
                          <span class="bad">{one.error}</span>
                        ) : one.state === 'successful' ? (
                          <Pill tone="good">done</Pill>
                        ) : (
                          `${one.state} ${Math.round(one.percent)} %`
                        )}
                      </td>
                      <td class="right">{count(one.rows)}</td>
                      <td class="right nowrap">{one.seconds === null ? '' : seconds(one.seconds)}</td>
                      <td>{one.requested_by}</td>
                    </tr>
                  ))}
              </tbody>
            </table>
            {!value.backups.length && !value.tasks.length && <p class="muted">None yet.</p>}
          </section>
        </div>
      )}
      {dialog === 'vault' && (
        <AddVault
          isFirst={!vaults.length}
          onClose={() => setDialog(undefined)}
          onJob={(table, id) => setJob({ table, id, title: 'First backup' })}
        />
      )}
      {dialog === 'schedule' && <AddSchedule onClose={() => setDialog(undefined)} onDone={reload} />}
      {target && (
        <Dialog
          title={`Remove the vault ${target.name}?`}
          isDestructive
          action="Remove"
          onClose={() => setTarget(undefined)}
          onAction={async () => {
            await write(system('vaults').get(target.id).delete());
            refresh();
            refreshActivity();
          }}
        >
          <p>It will receive no more changes. Its contents stay at {target.url}</p>
        </Dialog>
      )}
      {job && (
        <Dialog
          title={job.title}
          onClose={() => {
            setJob(undefined);
            refresh();
            reload();
          }}
        >
          <Progress table={job.table} id={job.id} />
        </Dialog>
      )}
    </div>
  );
}
