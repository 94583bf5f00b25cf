// Current issues, critical ones first, each with a button that fixes it or a link to the relevant page.
import { describeHealth } from '../cluster/member';
import { ActionButton } from '../components/action';
import { Icon } from '../components/icons';
import { Isolated } from '../components/isolated';
import { Message } from '../components/message';
import type { IssueRow, MemberRow } from '../reql/rows';
import { system } from '../reql/terms';
import type { Action } from '../state/actions';
import { canOpen, may, mayWriteSystem } from '../state/permissions';
import { href } from '../state/route';
import { isUnavailable, issues, serverStatus } from '../state/server';
import { notify } from '../state/toasts';

type Remedy = { text: string; link: string } | { text: string; action: Action };

const NEEDS_BACKUP = new Set([
  'backup_vault_broken',
  'backup_log_limit',
  'backup_lost',
  'backup_too_old',
  'backup_failed',
]);
/** The page for the issue types that match. Other issues have no link. */
const LINKS: [RegExp, string, string][] = [
  [/^(backup_|erasure_not_in_vault$|past_short$)/, 'View the backups', 'backups'],
  [/^branch/, 'View the branches', 'branches'],
  [/^disk_/, 'View the disks', 'cluster'],
  [/^source_/, 'View replication', 'cluster'],
  [/^alerts_/, 'View the alerts', 'cluster'],
  [/^(table_availability$|cluster_|member_|peer_)/, 'View the cluster', 'cluster'],
  [/^(log_write_error$|certificate_|clock_)/, 'View the logs', 'logs'],
];

function remedyOf({ type, info }: IssueRow): Remedy | undefined {
  const vault = serverStatus.value?.vaults.find(one => one.name === info.vault);
  const vaults = info.vaults ? { vaults: info.vaults } : {};
  if (NEEDS_BACKUP.has(type) && mayWriteSystem('backups') && !(vault && isUnavailable(vault)))
    return {
      text: 'Back up now',
      action: writer => writer.start({ table: 'backups', title: 'Backup', row: vault ? { vaults: [vault.name] } : {} }),
    };
  if (type === 'backup_verify_failed' && mayWriteSystem('backup_tasks'))
    return {
      text: 'Verify again',
      action: writer =>
        writer.start({ table: 'backup_tasks', title: 'Verification', row: { task: 'verify', ...vaults } }),
    };
  if (type === 'backup_drill_failed' && mayWriteSystem('backup_tasks'))
    return {
      text: 'Run a drill',
      action: writer => writer.start({ table: 'backup_tasks', title: 'Drill', row: { task: 'drill', ...vaults } }),
    };
  if (type === 'backup_gap' && vault?.pause && mayWriteSystem('vaults'))
    return {
      text: `Resume ${vault.name}`,
      action: async writer => {
        await writer.write(system('vaults').get(vault.id).update({ pause: false }));
        notify(`${vault.name} was resumed.`);
      },
    };
  const tables = (info.tables ?? []) as string[];
  const [db = '', table = ''] = String(tables[0]).split('.');
  if (type === 'expiry_paused' && may('config', db, table)) {
    // The dialog there shows how many rows resuming would delete.

    const link = href(['data', db, table, 'settings'], { expiry: 'resume' });
    return { text: tables.length > 1 ? `Resume for ${tables[0]}` : 'Resume', link };
  }
  if (type === 'rows_never_expire' && may('config', db, table))
    return { text: 'View the row expiry', link: href(['data', db, table, 'settings']) };
  const [, text, page] = LINKS.find(([types]) => types.test(type)) ?? [];
  return text && page && canOpen(page) ? { text, link: href([page]) } : undefined;
}

function IssueCard({ issue, similar }: { issue: IssueRow; similar: IssueRow[] }) {
  const remedy = remedyOf(issue);
  return (
    <div class="error wide" role="alert">
      <Icon name="warning" />
      <div class="grow">
        <Message text={issue.description} />
        {similar.length > 0 && (
          <details>
            <summary>
              {similar.length} more {similar.length === 1 ? 'issue' : 'issues'} of this type
            </summary>
            {similar.map(one => (
              <Message key={one.id} text={one.description} />
            ))}
          </details>
        )}
      </div>
      {remedy === undefined ? null : 'link' in remedy ? (
        <a class="button" href={remedy.link}>
          {remedy.text}
        </a>
      ) : (
        <ActionButton class="button main" action={remedy.action}>
          {remedy.text}
        </ActionButton>
      )}
    </div>
  );
}

/** The server lists an issue for each table while a member is down. This names the member instead. */
function ofMembers([first, ...similar]: IssueRow[], members: MemberRow[]): IssueRow[] {
  const down = members.filter(one => one.health === 'unreachable');
  if (first!.type !== 'table_availability' || !down.length) return [first!, ...similar];
  const outcome = first!.critical ? 'Tables can only be read, and may be outdated.' : 'All tables are still available.';
  return [{ ...first!, description: `${down.map(describeHealth).join('. ')}. ${outcome}` }];
}

export function Issues({ members }: { members: MemberRow[] }) {
  const worstFirst = [...issues.value].sort((a, b) => Number(b.critical) - Number(a.critical));
  const kinds = new Map<string, IssueRow[]>();
  for (const issue of worstFirst) kinds.set(issue.type, [...(kinds.get(issue.type) ?? []), issue]);
  if (!kinds.size) return null;
  return (
    <div class="stack tight">
      {[...kinds.values()]
        .map(ofKind => ofMembers(ofKind, members))
        .map(([first, ...similar]) => (
          <Isolated key={first!.type} name={`The issue ${first!.type}`}>
            <IssueCard issue={first!} similar={similar} />
          </Isolated>
        ))}
    </div>
  );
}
