// Dialogs that add a vault or a schedule.

import { useState } from 'preact/hooks';
import { ZONE } from '../format';
import { Dialog } from '../components/controls';
import { NAME, SelectField, TextField, useFields } from '../components/form';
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

const SCHEDULED = ['backup', 'full', 'consolidate', 'drill', 'verify'];
/** With the last three fields of their cron expressions. */
const FREQUENCIES = [
  ['* * *', 'Every day'],
  ['hour', 'Every hour'],
  ...DAYS.map((day, at) => [`* * ${at}`, `Every ${day}`] as const),
  ['1 * *', 'On the first of the month'],
] as const;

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
  const [{ name, url, days }, bind] = useFields({ name: isFirst ? 'main' : '', url: '', days: isFirst ? '30' : '' });
  const [refused, setRefused] = useState<{ url: string; why: string }>();
  const isTaken = (serverStatus.value?.vaults ?? []).some(vault => vault.name === name);
  const add: Action = async writer => {
    const location = url.startsWith('/') ? `file://${url}` : url;
    const retention = days ? { window_days: Number(days) } : null;
    setRefused(undefined);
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
      onClose={onClose}
      onAction={add}
    >
      <p class="muted">
        Changes are archived in the vault within a second. You can restore any point in time after its first backup.
      </p>
      <TextField
        label="Name"
        problem={isTaken ? `A vault named ${name} already exists.` : undefined}
        required
        {...NAME}
        {...bind('name')}
      />
      <TextField
        label="Location"
        refusal={refused?.url === url ? refused.why : undefined}
        hint="A directory on a different disk from the data, such as /mnt/backup, or s3://bucket/prefix or sftp://user@host/path"
        required
        autoFocus
        placeholder="/mnt/backup/rewinddb"
        {...bind('url')}
      />
      <TextField
        label="Retention in days"
        hint="Leave empty to keep everything."
        type="number"
        min={1}
        {...bind('days')}
      />
    </Dialog>
  );
}

export function AddSchedule({ onClose }: { onClose: () => void }) {
  const [{ action, often, clock, name }, bind] = useFields({
    action: 'backup',
    often: '* * *',
    clock: '03:00',
    name: '',
  });
  const [hour, minute] = clock.split(':').map(Number);
  const cron = often === 'hour' ? `${minute} * * * *` : `${minute} ${hour} ${often}`;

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
      <SelectField label="Job" options={SCHEDULED.map(one => [one, JOB_LABELS[one]!] as const)} {...bind('action')} />
      <div class="row wrap fields">
        <SelectField label="Frequency" options={FREQUENCIES} {...bind('often')} />
        <TextField label="At" type="time" required {...bind('clock')} />
        <TextField label="Name" placeholder="automatic" {...NAME} {...bind('name')} />
      </div>
      <p>
        <strong>
          {clock ? `${JOB_LABELS[action]} ${describeCron(cron)}, ${ZONE}.` : 'The schedule needs a time.'}
        </strong>
      </p>
    </Dialog>
  );
}
