// Current issues, critical ones first, each with a button that fixes it or a link to the relevant page.
import { useState } from 'preact/hooks';
import { Dialog, Message, notify, notifyError } from '../components/controls';
import { Icon } from '../components/icons';
import { Isolated } from '../components/isolated';
import { type JobTable, Progress, startJob } from '../components/jobs';
import type { IssueRow } from '../reql/rows';
import { system } from '../reql/terms';
import { canOpen } from '../state/permissions';
import { href } from '../state/route';
import { isUnavailable, issues, refresh, serverStatus } from '../state/server';
import { write } from '../state/session';

interface Job {
  table: JobTable;
  title: string;
  row: Record<string, unknown>;
}
type Remedy =
  { text: string; link: string } | { text: string; job: Job } | { text: string; change: () => Promise<unknown> };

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
  if (NEEDS_BACKUP.has(type) && !(vault && isUnavailable(vault)))
    return {
      text: 'Back up now',
      job: { table: 'backups', title: 'Backup', row: vault ? { vaults: [vault.name] } : {} },
    };
  if (type === 'backup_verify_failed')
    return {
      text: 'Verify again',
      job: { table: 'backup_tasks', title: 'Verification', row: { task: 'verify', ...vaults } },
    };
  if (type === 'backup_drill_failed')
    return { text: 'Run a drill', job: { table: 'backup_tasks', title: 'Drill', row: { task: 'drill', ...vaults } } };
  if (type === 'backup_gap' && vault?.pause)
    return {
      text: `Resume ${vault.name}`,
      change: () => write(system('vaults').get(vault.id).update({ pause: false })),
    };
  if (type === 'expiry_paused') {
    // The dialog there shows how many rows resuming would delete.
    const tables = info.tables as string[];
    const link = href(['data', ...tables[0]!.split('.'), 'settings'], { expiry: 'resume' });
    return { text: tables.length > 1 ? `Resume for ${tables[0]}` : 'Resume', link };
  }
  const [, text, page] = LINKS.find(([types]) => types.test(type)) ?? [];
  return text && page && canOpen(page) ? { text, link: href([page]) } : undefined;
}

function IssueCard({ issue, similar, onJob }: { issue: IssueRow; similar: IssueRow[]; onJob: (job: Job) => void }) {
  const remedy = remedyOf(issue);
  const [isBusy, setBusy] = useState(false);
  const change = async (work: () => Promise<unknown>): Promise<void> => {
    setBusy(true);
    try {
      await work();
      notify('Done. The issue should clear within seconds.');
      refresh();
    } catch (error) {
      notifyError(error);
    }
    setBusy(false);
  };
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
        <button
          class="button main"
          disabled={isBusy}
          onClick={() => ('job' in remedy ? onJob(remedy.job) : void change(remedy.change))}
        >
          {remedy.text}
        </button>
      )}
    </div>
  );
}

export function Issues() {
  const [job, setJob] = useState<Job & { id: string }>();
  const worstFirst = [...issues.value].sort((a, b) => Number(b.critical) - Number(a.critical));
  const kinds = new Map<string, IssueRow[]>();
  for (const issue of worstFirst) kinds.set(issue.type, [...(kinds.get(issue.type) ?? []), issue]);
  if (!kinds.size && !job) return null; // a job's dialog stays open after its issue is resolved
  return (
    <div class="stack tight">
      {[...kinds.values()].map(([first, ...similar]) => (
        <Isolated key={first!.type} name={`The issue ${first!.type}`}>
          <IssueCard
            issue={first!}
            similar={similar}
            onJob={requested => {
              startJob(requested.table, requested.row).then(id => setJob({ ...requested, id }), notifyError);
            }}
          />
        </Isolated>
      ))}
      {job && (
        <Dialog title={job.title} onClose={() => setJob(undefined)}>
          <Progress table={job.table} id={job.id} />
        </Dialog>
      )}
    </div>
  );
}
