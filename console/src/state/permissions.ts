// Detects the user's permissions with queries that change nothing.
import { type Term, r } from '../reql/terms';
import { useQuery } from './query';
import { BRANCH_PAGES, openBranch } from './branch';
import { isAdmin, canReadSystem } from './server';
import { isPermissionError, runQuery, session } from './session';

export interface Permissions {
  canWrite: boolean;
  canConfigure: boolean;
}

export async function may(term: Term, signal?: AbortSignal): Promise<boolean> {
  try {
    await runQuery(term, {}, signal);
    return true;
  } catch (error) {
    if (isPermissionError(error)) return false;
    throw error;
  }
}

/** Whether this user may create and drop tables in a database. */
export const mayConfigure = async (db: string, signal?: AbortSignal): Promise<boolean> =>
  isAdmin.value || may(r.db(db).config(), signal);

/** Whether this user may create databases. known: an existing database, so that the probe creates nothing. */
export async function mayCreateDatabases(known: string, signal?: AbortSignal): Promise<boolean> {
  if (isAdmin.value) return true;
  try {
    await runQuery(r.dbCreate(known), {}, signal);
  } catch (error) {
    if (isPermissionError(error)) return false;
    if (!(error as Error).message.includes('already exists')) throw error;
  }
  return true;
}

/** The user's permissions on a table. All are false until they have loaded. */
export function usePermissions(db: string, table: string): Permissions {
  const isAll = isAdmin.value;
  const { value } = useQuery<Permissions>(
    async signal => ({
      canWrite: isAll || (await may(r.db(db).table(table).sync(), signal)),
      canConfigure: isAll || (await may(r.db(db).table(table).config(), signal)),
    }),
    [db, table, session.value?.user],
  );
  return isAll ? { canWrite: true, canConfigure: true } : (value ?? { canWrite: false, canConfigure: false });
}

/** Whether a page is available to this user. */
export function canOpen(page: string): boolean {
  if (openBranch !== null) return BRANCH_PAGES.includes(page);
  if (['branches', 'cluster'].includes(page)) return isAdmin.value;
  return !['backups', 'users', 'logs'].includes(page) || canReadSystem.value !== false;
}
