// Current issues, critical ones first, each with a button that fixes it or a link to the relevant page.
import { useState } from 'preact/hooks';
import { Dialog, notify, notifyError } from '../components/controls';
import { Icon } from '../components/icons';
import { type JobTable, Progress, startJob } from '../components/jobs';
import { system } from '../reql/terms';
import { href } from '../state/route';
import { type Issue, issues, refresh, serverStatus } from '../state/server';
import { write } from '../state/session';

interface Job {
  table: JobTable;
  title: string;
  row: Record<string, unknown>;
}
type Remedy =
  { text: string; page: string } | { text: string; job: Job } | { text: string; change: () => Promise<unknown> };

const NEEDS_BACKUP = new Set([
  'backup_vault_broken',
  'backup_log_limit',
  'backup_lost',
  'backup_too_old',
  'backup_failed',
]);
const LINKS: Record<string, [string, string]> = {
  table_availability: ['View the cluster', 'cluster'],
  cluster_unavailable: ['View the cluster', 'cluster'],
  disk_nearly_full: ['View the disks', 'cluster'],
  disk_full: ['View the disks', 'cluster'],
  log_write_error: ['View the logs', 'logs'],
  alerts_undelivered: ['View the alerts', 'cluster'],
  source_unavailable: ['View replication', 'cluster'],
  source_users: ['View replication', 'cluster'],
  source_table: ['View replication', 'cluster'],
  source_tables: ['View replication', 'cluster'],
};

function remedyOf({ type, info }: Issue): Remedy {
  const vault = serverStatus.value?.vaults.find(one => one.name === info.vault);
  const vaults = info.vaults ? { vaults: info.vaults } : {};
  if (NEEDS_BACKUP.has(type))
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
  const [text, page] = LINKS[type] ?? ['View the backups', 'backups'];
  return { text, page };
}

function IssueCard({ issue, similar, onJob }: { issue: Issue; similar: Issue[]; onJob: (job: Job) => void }) {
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
        <pre>{issue.description}</pre>
        {similar.length > 0 && (
          <details>
            <summary>
              {similar.length} more {similar.length === 1 ? 'issue' : 'issues'} of this type
            </summary>
            {similar.map(one => (
              <pre key={one.id}>{one.description}</pre>
            ))}
          </details>
        )}
      </div>
      {'page' in remedy ? (
        <a class="button" href={href([remedy.page])}>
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
  const kinds = new Map<string, Issue[]>();
  for (const issue of worstFirst) kinds.set(issue.type, [...(kinds.get(issue.type) ?? []), issue]);
  if (!kinds.size && !job) return null; // a job's dialog stays open after its issue is resolved
  return (
    <div class="stack tight">
      {[...kinds.values()].map(([first, ...similar]) => (
        <IssueCard
          key={first!.type}
          issue={first!}
          similar={similar}
          onJob={requested => {
            startJob(requested.table, requested.row).then(id => setJob({ ...requested, id }), notifyError);
          }}
        />
      ))}
      {job && (
        <Dialog title={job.title} onClose={() => setJob(undefined)}>
          <Progress table={job.table} id={job.id} />
        </Dialog>
      )}
    </div>
  );
}
