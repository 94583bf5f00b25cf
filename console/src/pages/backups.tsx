// Vaults, base backups, schedules and drills.
import { useState } from 'preact/hooks';
import { ActionButton } from '../components/action';
import { Empty } from '../components/controls';
import { Icon } from '../components/icons';
import { Card, Isolated } from '../components/isolated';
import { ErrorMessage } from '../components/message';
import type { BackupJob, TaskJob } from '../reql/rows';
import { type Term, r, system } from '../reql/terms';
import type { Action } from '../state/actions';
import { previewJob } from '../state/jobs';
import { mayWriteSystem } from '../state/permissions';
import { ON_REQUEST, invalidate, useQuery } from '../state/query';
import { serverStatus, statusError } from '../state/server';
import { fetchNow, isLeaderless } from '../state/session';
import { Calendar, Drills, StoredBackups, VaultCard } from '../backups/cards';
import { AddSchedule, AddVault, JOB_LABELS } from '../backups/forms';
import { Jobs, type Schedule, Schedules } from '../backups/lists';

interface PageData {
  backups: BackupJob[];
  tasks: TaskJob[];
  schedules: Schedule[];
}

const backup =
  (title: string, row = {}): Action =>
  writer =>
    writer.start({ table: 'backups', title, row });
const task =
  (name: string): Action =>
  writer =>
    writer.start({ table: 'backup_tasks', title: JOB_LABELS[name]!, row: { task: name } });

export default function Backups() {
  const { value, error } = useQuery(
    signal =>
      fetchNow<PageData>(
        r.expr({
          backups: system('backups')
            .coerceTo('array')
            .orderBy(r.desc('requested'))
            .limit(200)
            .without('images', 'tables_done'),
          tasks: system('backup_tasks')
            .filter((row: Term) => row('task').ne('look').or(row('dry_run').not()))
            .coerceTo('array')
            .orderBy(r.desc('requested'))
            .limit(200),
          schedules: system('backup_schedules').coerceTo('array').orderBy('name'),
        }),
        {},
        signal,
      ),
    [],
    5,
  );
  const [dialog, setDialog] = useState<'vault' | 'schedule'>();
  const status = serverStatus.value;
  const vaults = status?.vaults ?? [];
  const [mayBackUp, mayRunTasks, mayAddVault] = [['backups'], ['backup_tasks'], ['vaults', 'backups']].map(tables =>
    mayWriteSystem(...tables),
  );
  // By itself, the server lists a vault only every 15 minutes. A vault that cannot be listed shows why in its card.
  const isListing = useQuery(
    async signal => {
      if (vaults.length && mayRunTasks) await previewJob('backup_tasks', { task: 'look' }, signal).finally(invalidate);
    },
    [vaults.length > 0],
    ON_REQUEST,
  ).isLoading;
  const drills =
    value?.tasks.filter(one => one.task === 'drill' && one.state !== 'running' && one.state !== 'queued') ?? [];
  return (
    <div class="page">
      <header class="row wrap apart">
        <h1>Backups</h1>
        {vaults.length > 0 && isListing && <span class="muted grow">Checking the vaults …</span>}
        {vaults.length > 0 && mayBackUp && (
          <div class="row wrap">
            {mayAddVault && (
              <button class="button" onClick={() => setDialog('vault')}>
                <Icon name="plus" size={16} />
                Add a vault
              </button>
            )}
            <ActionButton action={backup('Full backup', { full: true })}>Full backup</ActionButton>
            <ActionButton class="button main" action={backup('Backup')}>
              Back up now
            </ActionButton>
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
            {mayAddVault && (
              <button class="button main" onClick={() => setDialog('vault')}>
                Add the first vault
              </button>
            )}
          </Empty>
        </section>
      )}
      <div class="cards">
        {vaults.map(vault => (
          <Isolated key={vault.id} name={`The vault ${vault.name}`}>
            <VaultCard vault={vault} />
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
            action={mayRunTasks && <ActionButton action={task('drill')}>Run a drill now</ActionButton>}
          >
            <Drills vaults={vaults} drills={drills} />
          </Card>
          <Card
            title="Schedules"
            class="c4"
            action={
              mayWriteSystem('backup_schedules') && (
                <button class="button" onClick={() => setDialog('schedule')}>
                  <Icon name="plus" size={16} />
                  Add
                </button>
              )
            }
          >
            <Schedules schedules={value.schedules} />
          </Card>
          <Card
            title="Stored backups"
            class="c12 scroll"
            action={
              mayRunTasks &&
              vaults.some(vault => vault.inventory?.images?.at(-1)?.depends_on) && (
                <ActionButton action={task('consolidate')}>Consolidate</ActionButton>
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
      {dialog === 'vault' && <AddVault isFirst={!vaults.length} onClose={() => setDialog(undefined)} />}
      {dialog === 'schedule' && <AddSchedule onClose={() => setDialog(undefined)} />}
    </div>
  );
}
