// Cards of the Backups page: vaults, their base backups, the backup calendar and drill durations.
import { ago, bytes, plural, msOf, seconds, formatTime } from '../format';
import { Pill } from '../components/controls';
import type { JobDocument, TaskJob } from '../reql/rows';
import { type Vault, isUnavailable, reportsOf } from '../state/server';

function formatRetention(retention: Vault['retention']): string {
  const rule = (field: string, before: string, unit: string): string[] =>
    retention?.[field] ? [`${before} ${plural(Number(retention[field]), unit)}`] : [];
  const rules = [
    ...rule('window_days', 'any time of the last', 'day'),
    ...rule('keep_days', 'the base backups of the last', 'day'),
    ...rule('keep_full', 'all since the latest', 'full backup'),
    ...rule('keep_images', 'the latest', 'base backup'),
  ];
  return rules.length
    ? [...rules, ...rule('minimum_images', 'at least', 'base backup')].join('; ')
    : 'everything is kept';
}

export function VaultCard({
  vault,
  tasks,
  onDrill,
  onRemove,
  onPause,
}: {
  vault: Vault;
  tasks: TaskJob[];
  onDrill: () => void;
  onRemove: () => void;
  onPause: () => void;
}) {
  const inventory = isUnavailable(vault) ? null : vault.inventory,
    since = inventory?.ranges.at(-1)?.first_ms;
  const last = (task: string): TaskJob | undefined =>
    tasks.find(one => one.task === task && one.vaults.includes(vault.name));
  const verified = last('verify');
  const isDamaged = inventory?.damaged.length || inventory?.images.some(image => image.damage);
  const state = vault.state === 'ok' && isDamaged ? 'damaged' : vault.state.replace('new image', 'base backup');
  const isHealthy = state === 'ok';
  return (
    <section class="card">
      <header>
        <h2 class="row">
          <i class={`dot ${isHealthy ? 'good' : 'bad'}`} />
          {vault.name}
        </h2>
        <Pill tone={isHealthy ? 'good' : 'bad'}>{state}</Pill>
      </header>
      <p class="muted truncate" title={vault.url}>
        {vault.url}
      </p>
      {vault.storage_warning ? (
        <p class="bad wraps">{vault.storage_warning}</p>
      ) : (
        vault.storage === 'data_disk' && <p class="bad">On the same disk as the data, and would be lost with it.</p>
      )}
      {vault.error && <p class="bad wraps">{vault.error}</p>}
      {inventory?.damaged.map(({ name, why }) => (
        <p class="bad wraps" key={name}>
          Damaged: {why}
        </p>
      ))}
      <dl class="facts" style={{ margin: '12px 0' }}>
        <dt>Archive lag</dt>
        <dd>{vault.gap === null ? 'unknown' : vault.gap < 1 ? 'less than a second' : seconds(vault.gap)}</dd>
        <dt>Earliest restore</dt>
        <dd>{since ? formatTime(since) : inventory ? 'none: no usable base backup' : 'unknown'}</dd>
        <dt>Retention</dt>
        <dd>{formatRetention(vault.retention)}</dd>
        <dt>Size</dt>
        <dd>
          {inventory
            ? `${bytes(inventory.stored_bytes)}, ${plural(inventory.images.length, 'base backup')}`
            : 'unknown'}
        </dd>
        <dt>Verified</dt>
        <dd>
          {verified ? (
            <>
              {ago(msOf(verified.finished ?? verified.requested))}
              {verified.state === 'failed' && <span class="bad">: {verified.error}</span>}
            </>
          ) : (
            'never'
          )}
        </dd>
      </dl>
      <div class="row wrap">
        <button class="button" onClick={onDrill}>
          Verify
        </button>
        <button class="button" onClick={onPause}>
          {vault.pause ? 'Resume' : 'Pause'}
        </button>
        <button class="button plain danger" onClick={onRemove}>
          Remove
        </button>
      </div>
    </section>
  );
}

const SHOWN_IMAGES = 15;

/** The newest base backups of all vaults. */
export function StoredBackups({ vaults }: { vaults: Vault[] }) {
  const unknown = vaults.filter(vault => isUnavailable(vault) || !vault.inventory);
  const all = vaults
    .filter(vault => !unknown.includes(vault))
    .flatMap(vault => (vault.inventory?.images ?? []).map(image => ({ vault, image })));
  const shown = all
    .reverse()
    .sort((a, b) => b.image.log_index - a.image.log_index)
    .slice(0, SHOWN_IMAGES);
  const note = unknown.length > 0 && (
    <p class="muted">The contents of {unknown.map(vault => vault.name).join(', ')} are unknown.</p>
  );
  if (!all.length) return note || <p class="muted">None.</p>;
  return (
    <>
      <table class="plain stacks">
        <thead>
          <tr>
            <th>Base backup</th>
            <th>Vault</th>
            <th>Contents</th>
            <th>Kind</th>
            <th>Depends on</th>
            <th class="right">Stored size</th>
          </tr>
        </thead>
        <tbody>
          {shown.map(({ vault, image }) => (
            <tr key={`${vault.id} ${image.image}`}>
              <td class="nowrap whole" title={formatTime(image.time_ms)}>
                {image.image}
              </td>
              <td>{vault.name}</td>
              <td>
                {image.selection.join(', ') || 'everything'}
                {image.kept_tables?.map((kept, at) => (
                  <div key={at} class="muted">
                    and the dropped {kept.db}.{kept.table} ({bytes(kept.bytes)})
                  </div>
                ))}
              </td>
              <td>
                {image.kind}
                {image.held && ', held'}
                {image.damage && <div class="bad">Damaged: {image.damage}</div>}
              </td>
              <td class="nowrap wide-only">{image.depends_on}</td>
              <td class="right nowrap">{bytes(image.stored_bytes)}</td>
            </tr>
          ))}
        </tbody>
      </table>
      {note}
      {all.length > shown.length && (
        <p class="muted">
          <code>rewinddb backups</code> lists {plural(all.length - shown.length, 'older backup')}.
        </p>
      )}
    </>
  );
}

/** Five weeks of backups, with the outcome for each day. */
export function Calendar({ backups }: { backups: JobDocument[] }) {
  const today = new Date();
  today.setHours(0, 0, 0, 0);
  const first = new Date(today);
  first.setDate(first.getDate() - 28 - ((first.getDay() + 6) % 7));
  const days = Array.from(
    { length: 35 },
    (_, at) => new Date(first.getFullYear(), first.getMonth(), first.getDate() + at),
  );
  return (
    <div class="calendar" role="list" aria-label="Backups of the last five weeks">
      {days.map(day => {
        const found = backups.filter(one => new Date(msOf(one.requested)).toDateString() === day.toDateString());
        const failed = found.filter(one => one.state === 'failed').length,
          good = found.filter(one => one.state === 'successful').length;
        const kind = day > today ? 'later' : failed && !good ? 'failed' : good ? 'fine' : 'none';
        const text = `${day.toLocaleDateString('en', { day: 'numeric', month: 'short' })}: ${found.length ? `${good} successful${failed ? `, ${failed} failed` : ''}` : 'no backup'}`;
        return (
          <span role="listitem" class={kind} key={day.getTime()} title={text} aria-label={text}>
            {day.getDate()}
          </span>
        );
      })}
    </div>
  );
}

export function Drills({ drills }: { drills: TaskJob[] }) {
  const shown = drills.slice(0, 30).reverse();
  const took = shown.map(one => Math.max(0, ...reportsOf(one).map(report => report.restore_seconds ?? 0)));
  const limit = Math.max(...took, 0.1);
  return (
    <>
      <div class="bars" role="img" aria-label={`Recovery time: ${took.map(one => seconds(one)).join(', ')}`}>
        {shown.map((one, at) => (
          <i
            key={one.id}
            class={one.state === 'failed' ? 'failed' : ''}
            style={{ height: `${one.state === 'failed' ? 100 : Math.max(4, (100 * took[at]!) / limit)}%` }}
            title={`${formatTime(msOf(one.requested))}: ${one.state === 'failed' ? one.error : seconds(took[at]!)}`}
          />
        ))}
      </div>
      <p class="muted">
        The last drill took {seconds(took.at(-1) ?? 0)}, {ago(msOf(drills[0]!.requested))}.
      </p>
    </>
  );
}
