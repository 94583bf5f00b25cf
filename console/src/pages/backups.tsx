// Vaults, base backups, schedules and drills.
import { useState } from 'preact/hooks';
import { Dialog, Empty, ErrorMessage, notifyError } from '../components/controls';
import { Icon } from '../components/icons';
import { Card, Isolated } from '../components/isolated';
import { type JobTable, Progress, startJob } from '../components/jobs';
import type { BackupJob, TaskJob } from '../reql/rows';
import { type Term, r, system } from '../reql/terms';
import { useQuery } from '../state/query';
import { refreshActivity } from '../state/activity';
import { type Vault, refresh, canReadSystem, serverStatus, statusError } from '../state/server';
import { fetchNow, isLeaderless, write } from '../state/session';
import { Calendar, Drills, StoredBackups, VaultCard } from '../backups/cards';
import { AddSchedule, AddVault } from '../backups/forms';
import { Jobs, type Schedule, Schedules } from '../backups/lists';

interface PageData {
  backups: BackupJob[];
  tasks: TaskJob[];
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
            .without('images', 'tables_done'),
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
  const status = statusError.value ? null : serverStatus.value;
  const vaults = status?.vaults ?? [];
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
  return (
    <div class="page">
      <header class="row wrap apart">
        <h1>Backups</h1>
        {vaults.length > 0 && (
          <div class="row wrap">
            <button class="button" onClick={() => setDialog('vault')}>
              <Icon name="plus" size={16} />
              Add a vault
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
      <ErrorMessage error={statusError.value ?? error} />
      {isLeaderless.value && (
        <p class="note" role="note">
          The cluster has no leader. Until it has one, nothing is archived, and the state of the vaults is unknown.
        </p>
      )}
      {status && !vaults.length && (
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
          <Isolated key={vault.id} name={`The vault ${vault.name}`}>
            <VaultCard
              vault={vault}
              tasks={value?.tasks ?? []}
              onRemove={() => setTarget(vault)}
              onPause={() => void change(system('vaults').get(vault.id).update({ pause: !vault.pause }))}
              onDrill={() =>
                void start('backup_tasks', `Verification of ${vault.name}`, { task: 'verify', vaults: [vault.name] })
              }
            />
          </Isolated>
        ))}
      </div>
      {vaults.length > 0 && value && (
        <div class="columns">
          <Card title="Base backups" class="c4">
            <Calendar backups={value.backups} />
          </Card>
          <Card
            title="Drills"
            class="c4"
            action={
              <button class="button" onClick={() => void start('backup_tasks', 'Drill', { task: 'drill' })}>
                Run a drill now
              </button>
            }
          >
            {drills.length ? (
              <Drills drills={drills} />
            ) : (
              <p class="muted">
                A drill restores the latest state into scratch space and compares it with the server. It shows that
                recovery works, and how long it takes.
              </p>
            )}
          </Card>
          <Card
            title="Schedules"
            class="c4"
            action={
              <button class="button" onClick={() => setDialog('schedule')}>
                <Icon name="plus" size={16} />
                Add
              </button>
            }
          >
            <Schedules schedules={value.schedules} onChange={term => void change(term)} />
          </Card>
          <Card
            title="Stored backups"
            class="c12 scroll"
            action={
              vaults.some(vault => vault.inventory?.images?.at(-1)?.depends_on) && (
                <button
                  class="button"
                  onClick={() => void start('backup_tasks', 'Consolidation', { task: 'consolidate' })}
                >
                  Consolidate
                </button>
              )
            }
          >
            <StoredBackups vaults={vaults} />
          </Card>
          <Card title="Jobs" class="c12 scroll">
            <Jobs jobs={[...value.backups, ...value.tasks]} />
          </Card>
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
