// Dialogs that add a vault or a schedule.
import { useState } from 'preact/hooks';
import { ZONE } from '../format';
import { Dialog, Field } from '../components/controls';
import { system } from '../reql/terms';
import { type Action, WriteRejected } from '../state/actions';
import { serverStatus } from '../state/server';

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

export function AddVault({ onClose, isFirst }: { onClose: () => void; isFirst: boolean }) {
  const [name, setName] = useState(isFirst ? 'main' : '');
  const [url, setUrl] = useState('');
  const [days, setDays] = useState(isFirst ? '30' : '');
  const [refused, setRefused] = useState<{ url: string; why: string }>();
  const isTaken = (serverStatus.value?.vaults ?? []).some(vault => vault.name === name);
  const add: Action = async writer => {
    const location = url.startsWith('/') ? `file://${url}` : url;
    const retention = days ? { window_days: Number(days) } : null;
    try {
      await writer.write(system('vaults').insert({ id: name, name, url: location, retention, check_place: true }));
    } catch (failure) {
      if (!(failure instanceof WriteRejected)) throw failure;
      setRefused({ url, why: failure.message });
      return false;
    }
    return writer.start({ table: 'backups', title: 'First backup', row: { vaults: [name] } });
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

export function AddSchedule({ onClose }: { onClose: () => void }) {
  const [action, setAction] = useState('backup');
  const [often, setOften] = useState('* * *');
  const [clock, setClock] = useState('03:00');
  const [hour, minute] = clock.split(':').map(Number);
  const cron = often === 'hour' ? `${minute} * * * *` : `${minute} ${hour} ${often}`;
  const [name, setName] = useState('');
  const add: Action = writer =>
    writer.write(
      system('backup_schedules').insert({
        name: name || `${action}-${Date.now().toString(36)}`,
        cron,
        timezone: ZONE,
        ...(action === 'full' ? { action: 'backup', full: true } : { action }),
      }),
    );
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
