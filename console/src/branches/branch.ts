// A row of the system table `branches`.
import { msOf, formatTime } from '../format';

/** A branch that is still being created has only `name` and `state`. */
export interface Branch {
  name: string;
  state: string;
  at: string | null;
  from: string | null;
  port?: number;
  moment?: unknown;
  made?: unknown;
  expires?: unknown;
  own_bytes?: number;
  shared_bytes?: number;
  password?: string;
  allow: string[];
  read_only: boolean;
  /** Only in the result of a create or reset. */
  disabled_write_hooks?: string[];
}

/** Describes the source and time of a branch's data. */
export const describeOrigin = ({ from, moment }: Branch): string =>
  `${from ? `from branch ${from}, ` : ''}as of ${formatTime(msOf(moment), true)}`;
