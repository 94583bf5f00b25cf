import { msOf, formatTime } from '../format';
import type { BranchRow } from '../reql/rows';

/** Describes the source and time of a branch's data. */
export const describeOrigin = ({ from, moment }: BranchRow): string =>
  `${from ? `from branch ${from}, ` : ''}as of ${formatTime(msOf(moment), true)}`;
