import { msOf, formatTime } from '../format';
import type { BranchRow } from '../reql/rows';
import { r } from '../reql/terms';

/** A system table with only this server's branches, which are the ones that its console can open. */
export const own = (table: 'branches' | 'branch_diffs') => r.db('rethinkdb').table(table, { readMode: 'outdated' });

/** Describes the source and time of a branch's data. */
export const describeOrigin = ({ from, moment }: BranchRow): string =>
  `${from ? `from branch ${from}, ` : ''}as of ${formatTime(msOf(moment), true)}`;
