// The user's permissions, as the server reports them. Pages offer only what they allow, and send no query to find out.
import { computed, effect, signal, untracked } from '@preact/signals';
import { send } from '../reql/http';
import { BRANCH_PAGES, openBranch } from './branch';
import { invalidate, watch } from './query';
import { isAdmin, trackError, user } from './session';

type Permission = 'read' | 'write' | 'config' | 'history';
/** By scope: "", "db" or "db.table". The narrowest listed scope applies. */
type Report = Record<string, Permission[]>;

const POLL_S = 4;
/** The system tables that a page reads. */
export const STATUS_TABLES = ['current_issues', 'vaults', 'stats'];
const PAGE_TABLES: Record<string, string[]> = {
  backups: [...STATUS_TABLES, 'backups', 'backup_tasks', 'backup_schedules'],
  branches: ['branches'],
  cluster: ['members'],
  users: ['users', 'permissions'],
  logs: ['logs'],
};

const report = signal<Report | undefined>(undefined);
/** Why the permissions could not be loaded the last time. */
export const permissionsError = signal<Error | undefined>(undefined);
export const arePermissionsKnown = computed(() => isAdmin.value || report.value !== undefined);

export function may(permission: Permission, ...scope: [db?: string, table?: string]): boolean {
  if (isAdmin.value) return true;
  const scopes = report.value ?? {};
  const narrowest = [scope.join('.'), scope[0] ?? '', ''].find(name => Object.hasOwn(scopes, name));
  return narrowest !== undefined && scopes[narrowest]!.includes(permission);
}

export const mayReadSystem = (...tables: string[]): boolean => tables.every(name => may('read', 'rethinkdb', name));
export const mayWriteSystem = (...tables: string[]): boolean => tables.every(name => may('write', 'rethinkdb', name));

/** Whether a page is available to this user. */
export const canOpen = (page: string): boolean =>
  openBranch === null ? mayReadSystem(...(PAGE_TABLES[page] ?? [])) : BRANCH_PAGES.includes(page);

async function loadReport(signal: AbortSignal): Promise<void> {
  const response = await send('/ajax/permissions', { signal }).catch(error => Promise.reject(trackError(error)));
  if (!response.ok) throw new Error(`Server error: ${(await response.text()).trim()}`);
  const [known, received] = [report.peek(), (await response.json()) as Report];
  if (signal.aborted || JSON.stringify(received) === JSON.stringify(known)) return;
  report.value = received;
  if (known) setTimeout(invalidate); // once the parts that are no longer permitted have left the page
}

effect(() => {
  report.value = undefined;
  if (!user.value || isAdmin.value) return undefined;
  return untracked(() => watch(loadReport, POLL_S, ({ error }) => (permissionsError.value = error))).stop;
});
