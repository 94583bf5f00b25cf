// Warns about periods in which a replicated table was out of sync with its source.
import { formatTime } from '../format';
import type { GapReport } from '../reql/rows';

const time = (text: string): string => formatTime(Date.parse(text), true);

function describeGap({ table, since, until }: GapReport): string {
  if (since === null)
    return `The initial copy of ${table} was not complete${until === null ? '' : ` until ${time(until)}`}: rows are missing.`;
  return until === null
    ? `${table} was out of sync with its source from ${time(since)} on: later changes are missing.`
    : `${table} was out of sync with its source from ${time(since)} to ${time(until)}: changes in that period are missing or were applied late.`;
}

export function Gaps({ gaps = [] }: { gaps: GapReport[] | undefined }) {
  return gaps.length === 0 ? null : (
    <div class="note past" role="note" aria-label="Out of sync">
      <div class="stack tight">
        {gaps.map(gap => (
          <p key={`${gap.table} ${gap.since}`}>{describeGap(gap)}</p>
        ))}
      </div>
    </div>
  );
}
