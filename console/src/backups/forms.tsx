// Dialogs that add a vault or a schedule.
import { useState } from 'preact/hooks';
import { ZONE } from '../format';
import { Dialog, Field } from '../components/controls';
import { type JobTable, startJob } from '../components/jobs';
import { system } from '../reql/terms';
import { refreshActivity } from '../state/activity';
import { refresh, serverStatus } from '../state/server';
import { WriteRejected, write } from '../state/session';

const DAYS = ['Sunday', 'Monday', 'Tuesday', 'Wednesday', 'Thursday', 'Friday', 'Saturday'];
export const JOB_LABELS: Record<string, string> = {
  backup: 'Backup',
  full: 'Full backup',
  consolidate: 'Consolidation',
  verify: 'Verification',
  drill: 'Drill',
  expire: 'Expiration',
  sync: 'Copy to another vault',
  synthesise: 'Synthetic backup',
  look: 'Vault inventory',
};

/** Describes a cron expression in English. An unusual expression is shown as it is. */
export function describeCron(cron: string): string {
  const [minute = '', hour = '', day, month, weekday = ''] = cron.trim().split(/\s+/);
  const isNumber = (text: string): boolean => /^\d+$/.test(text);
  const clock = `${Number(hour)}:${minute.padStart(2, '0')}`;
  const every = /^\*\/(\d+)$/.exec(minute);
  if (month === '*' && day === '*' && weekday === '*') {
    if (every && hour === '*') return every[1] === '1' ? 'every minute' : `every ${every[1]} minutes`;
    if (isNumber(minute) && hour === '*')
      return Number(minute) ? `every hour, ${Number(minute)} minutes past` : 'every hour';
    if (isNumber(minute) && isNumber(hour)) return `every day at ${clock}`;
  }
  if (isNumber(minute) && isNumber(hour) && month === '*') {
    if (day === '*' && isNumber(weekday)) return `every ${DAYS[Number(weekday) % 7]} at ${clock}`;
    if (day === '*' && weekday === '1-5') return `on weekdays at ${clock}`;
    if (day !== undefined && isNumber(day) && weekday === '*') return `on day ${day} of every month at ${clock}`;
  }
  return `at ${cron}`;
}

export function AddVault({
  onClose,
  onJob,
  isFirst,
}: {
  onClose: () => void;
  onJob: (table: JobTable, id: string) => void;
  isFirst: boolean;
}) {
  const [name, setName] = useState(isFirst ? 'main' : '');
  const [url, setUrl] = useState('');
  const [days, setDays] = useState(isFirst ? '30' : '');
  const [refused, setRefused] = useState<{ url: string; why: string }>();
  const isTaken = (serverStatus.value?.vaults ?? []).some(vault => vault.name === name);
  const add = async (): Promise<unknown> => {
    const location = url.startsWith('/') ? `file://${url}` : url;
    const retention = days ? { window_days: Number(days) } : null;
    try {
      await write(system('vaults').insert({ id: name, name, url: location, retention, check_place: true }));
    } catch (failure) {
      if (!(failure instanceof WriteRejected)) throw failure;
      setRefused({ url, why: failure.message });
      return false;
    }
    onJob('backups', await startJob('backups', { vaults: [name] }));
    refresh();
    refreshActivity();
    return undefined;
  };
  return (
    <Dialog
      title={isFirst ? 'Your first vault' : 'New vault'}
      action="Add and back up"
      isReady={name !== '' && !isTaken && url !== '' && refused?.url !== url}
      onClose={onClose}
      onAction={add}
    >
      <p class="muted">
        Changes are archived in the vault within a second. You can restore any point in time after its first backup.
      </p>
      <Field label="Name" problem={isTaken ? `A vault named ${name} already exists.` : undefined}>
        <input required pattern="[A-Za-z0-9_\-]+" value={name} onInput={event => setName(event.currentTarget.value)} />
      </Field>
      <Field
        label="Location"
        problem={refused?.url === url ? refused.why : undefined}
        hint="A directory on a different disk from the data, such as /mnt/backup, or s3://bucket/prefix or sftp://user@host/path"
      >
        <input
          required
          autoFocus
          aria-invalid={refused?.url === url}
          placeholder="/mnt/backup/rewinddb"
          value={url}
          onInput={event => setUrl(event.currentTarget.value)}
        />
      </Field>
      <Field label="Retention in days" hint="Leave empty to keep everything.">
        <input type="number" min={1} value={days} onInput={event => setDays(event.currentTarget.value)} />
      </Field>
    </Dialog>
  );
}

export function AddSchedule({ onClose, onDone }: { onClose: () => void; onDone: () => void }) {
  const [action, setAction] = useState('backup');
  const [often, setOften] = useState('* * *');
  const [clock, setClock] = useState('03:00');
  const [hour, minute] = clock.split(':').map(Number);
  const cron = often === 'hour' ? `${minute} * * * *` : `${minute} ${hour} ${often}`;
  const [name, setName] = useState('');
  const add = async (): Promise<void> => {
    await write(
      system('backup_schedules').insert({
        name: name || `${action}-${Date.now().toString(36)}`,
        cron,
        timezone: ZONE,
        ...(action === 'full' ? { action: 'backup', full: true } : { action }),
      }),
    );
    onDone();
  };
  return (
    <Dialog title="New schedule" action="Add" onClose={onClose} onAction={add}>
      <Field label="Job">
        <select value={action} onChange={event => setAction(event.currentTarget.value)}>
          {['backup', 'full', 'consolidate', 'drill', 'verify'].map(one => (
            <option key={one} value={one}>
              {JOB_LABELS[one]}
            </option>
          ))}
        </select>
      </Field>
      <div class="row wrap">
        <Field label="Frequency">
          <select value={often} onChange={event => setOften(event.currentTarget.value)}>
            <option value="* * *">Every day</option>
            <option value="hour">Every hour</option>
            {DAYS.map((day, at) => (
              <option key={day} value={`* * ${at}`}>
                Every {day}
              </option>
            ))}
            <option value="1 * *">On the first of the month</option>
          </select>
        </Field>
        <Field label="At">
          <input type="time" required value={clock} onInput={event => setClock(event.currentTarget.value)} />
        </Field>
        <Field label="Name">
          <input
            placeholder="automatic"
            pattern="[A-Za-z0-9_\-]*"
            value={name}
            onInput={event => setName(event.currentTarget.value)}
          />
        </Field>
      </div>
      <p>
        <strong>
          {JOB_LABELS[action]} {describeCron(cron)}, {ZONE}.
        </strong>
      </p>
    </Dialog>
  );
}
