// Vaults, base backups, schedules and drills.
import { useState } from 'preact/hooks';
import { ActionButton } from '../components/action';
import { Dialog, Empty } from '../components/controls';
import { Icon } from '../components/icons';
import { Card, Isolated } from '../components/isolated';
import { ErrorMessage } from '../components/message';
import type { BackupJob, TaskJob } from '../reql/rows';
import { r, system } from '../reql/terms';
import type { Action } from '../state/actions';
import { useQuery } from '../state/query';
import { type Vault, canReadSystem, serverStatus, statusError } from '../state/server';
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
            <button class="button main" onClick={() => setDialog('vault')}>
              Add the first vault
            </button>
          </Empty>
        </section>
      )}
      <div class="cards">
        {vaults.map(vault => (
          <Isolated key={vault.id} name={`The vault ${vault.name}`}>
            <VaultCard vault={vault} onRemove={() => setTarget(vault)} />
          </Isolated>
        ))}
      </div>
      {vaults.length > 0 && value && (
        <div class="columns">
          <Card title="Base backups" class="c4">
            <Calendar backups={value.backups} />
          </Card>
          <Card title="Drills" class="c4" action={<ActionButton action={task('drill')}>Run a drill now</ActionButton>}>
            <Drills vaults={vaults} drills={drills} />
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
            <Schedules schedules={value.schedules} />
          </Card>
          <Card
            title="Stored backups"
            class="c12 scroll"
            action={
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
      {target && (
        <Dialog
          title={`Remove the vault ${target.name}?`}
          isDestructive
          action="Remove"
          onClose={() => setTarget(undefined)}
          onAction={writer => writer.write(system('vaults').get(target.id).delete())}
        >
          <p>It will receive no more changes. Its contents stay at {target.url}</p>
        </Dialog>
      )}
    </div>
  );
}
