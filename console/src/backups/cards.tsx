// Cards of the Backups page: vaults, their base backups, the backup calendar and drill durations.
import { ActionButton } from '../components/action';
import { Message } from '../components/message';
import { restoreSeconds } from '../components/outcomes';
import { ago, bytes, plural, msOf, seconds, formatTime } from '../format';
import { Confirm, Pill } from '../components/controls';
import type { JobDocument, TaskJob } from '../reql/rows';
import { system } from '../reql/terms';
import { mayWriteSystem } from '../state/permissions';
import { type Vault, earliestMs, isUnavailable } from '../state/server';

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

/** A damaged backup fails every verification, also after a new one has replaced it. */
function DeleteDamaged({ vault, image }: { vault: Vault; image: string }) {
  return mayWriteSystem('backup_tasks') ? (
    <Confirm
      button="Delete …"
      class="link"
      title={`Delete the damaged backup ${image}?`}
      action="Delete"
      onAction={writer =>
        writer.start({
          table: 'backup_tasks',
          title: `Deletion of ${image}`,
          row: { task: 'delete', vaults: [vault.name], images: [image] },
        })
      }
    >
      <p>
        Its intact tables can then no longer be restored either, so take a full backup first. Afterwards, verify the
        vault {vault.name} again.
      </p>
    </Confirm>
  ) : null;
}

export function VaultCard({ vault }: { vault: Vault }) {
  const inventory = isUnavailable(vault) ? null : vault.inventory,
    since = earliestMs(vault);
  const verified = vault.last_verification;
  const state =
    vault.state === 'ok' && vault.restore_problem ? 'may not restore' : vault.state.replace('new image', 'base backup');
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
        <div class="bad">
          <Message text={vault.storage_warning} />
        </div>
      ) : (
        vault.storage === 'data_disk' && <p class="bad">On the same disk as the data, and would be lost with it.</p>
      )}
      {vault.error && (
        <div class="bad">
          <Message text={vault.error} />
        </div>
      )}
      {vault.restore_problem && <p class="bad">A restore from this vault may fail: {vault.restore_problem}.</p>}
      {inventory?.damaged.map(({ name, why }) => (
        <div class="bad" key={name}>
          <Message text={`Damaged: ${why}`} />
          {/^images\/[^/]+\/manifest$/.test(name) && <DeleteDamaged vault={vault} image={name.split('/')[1]!} />}
        </div>
      ))}
      <dl class="facts" style={{ margin: '12px 0' }}>
        <dt>Archive lag</dt>
        <dd>{vault.gap === null ? 'unknown' : vault.gap < 1 ? 'less than a second' : seconds(vault.gap)}</dd>
        <dt>Earliest restore</dt>
        <dd>
          {vault.last_drill?.state === 'failed'
            ? 'unknown'
            : since
              ? formatTime(since)
              : inventory
                ? 'none: no usable base backup'
                : 'unknown'}
        </dd>
        <dt>Retention</dt>
        <dd>{formatRetention(vault.retention)}</dd>
        <dt>Size</dt>
        <dd>
          {inventory
            ? `${bytes(inventory.stored_bytes)}, ${plural(inventory.images.length, 'base backup')}`
            : 'unknown'}
        </dd>
        <dt>Contents checked</dt>
        <dd>{inventory ? ago(msOf(inventory.seen)) : 'not yet'}</dd>
        <dt>Verified</dt>
        <dd>
          {verified ? (
            <>
              {ago(msOf(verified.time))}
              {verified.state === 'failed' && (
                <div class="bad">
                  <Message text={`It failed: ${verified.error}`} />
                </div>
              )}
            </>
          ) : (
            'never'
          )}
        </dd>
      </dl>
      <div class="row wrap">
        {mayWriteSystem('backup_tasks') && (
          <ActionButton
            action={writer =>
              writer.start({
                table: 'backup_tasks',
                title: `Verification of ${vault.name}`,
                row: { task: 'verify', vaults: [vault.name] },
              })
            }
          >
            Verify
          </ActionButton>
        )}
        {mayWriteSystem('vaults') && (
          <>
            <ActionButton
              action={writer => writer.write(system('vaults').get(vault.id).update({ pause: !vault.pause }))}
            >
              {vault.pause ? 'Resume' : 'Pause'}
            </ActionButton>
            <Confirm
              title={`Remove the vault ${vault.name}?`}
              action="Remove"
              onAction={writer => writer.write(system('vaults').get(vault.id).delete())}
            >
              <p class="wraps">It will receive no more changes. Its contents stay at {vault.url}</p>
            </Confirm>
          </>
        )}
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
                    and the dropped {kept.db}.{kept.table}
                  </div>
                ))}
              </td>
              <td>
                {image.kind}
                {image.held && ', held'}
                {image.damage && (
                  <div class="bad">
                    <Message text={`Damaged: ${image.damage}`} />
                    <DeleteDamaged vault={vault} image={image.image} />
                  </div>
                )}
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

function LastDrill({ vault: { name, last_drill: drill } }: { vault: Vault }) {
  if (!drill) return <p class="muted">No drill has tested the backups in {name}.</p>;
  const when = ago(msOf(drill.time));
  if (drill.state === 'failed')
    return (
      <div class="bad">
        <Message text={`The last drill of ${name} failed, ${when}: ${drill.error}`} />
      </div>
    );
  return (
    <p class="muted">
      The last drill of {name} passed, {when}. The recovery took {seconds(drill.restore_seconds ?? 0)}.
    </p>
  );
}

export function Drills({ vaults, drills }: { vaults: Vault[]; drills: TaskJob[] }) {
  if (!drills.length)
    return (
      <p class="muted">
        A drill restores the latest state into scratch space and compares it with the server. It shows that recovery
        works, and how long it takes.
      </p>
    );
  const shown = drills.slice(0, 30).reverse();
  const took = shown.map(restoreSeconds);
  const limit = Math.max(...took.map(one => one ?? 0), 0.1);
  return (
    <>
      <div
        class="bars"
        role="img"
        aria-label={`Recovery time: ${took.map(one => (one === undefined ? 'failed' : seconds(one))).join(', ')}`}
      >
        {shown.map((one, at) => (
          <i
            key={one.id}
            class={one.state === 'failed' ? 'failed' : ''}
            style={{ height: `${one.state === 'failed' ? 100 : Math.max(4, (100 * took[at]!) / limit)}%` }}
            title={`${formatTime(msOf(one.requested))}: ${one.state === 'failed' ? one.error : seconds(took[at]!)}`}
          />
        ))}
      </div>
      {vaults.map(vault => (
        <LastDrill key={vault.id} vault={vault} />
      ))}
    </>
  );
}
