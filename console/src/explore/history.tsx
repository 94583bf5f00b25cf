// The queries of this session with their results, which can be shown again without running them.
import { formatTime } from '../format';
import { summaryOf } from './results';
import type { Run } from './run';

const SHOWN = 120; // characters of a query

export function History({ earlier, onChoose }: { earlier: Run[]; onChoose: (earlier: Run) => void }) {
  return (
    <ul class="list history" aria-label="Earlier queries">
      {earlier.map(one => (
        <li key={one.beganMs}>
          <span class="muted nowrap">{formatTime(one.beganMs, true)}</span>
          <button
            class="link mono truncate grow"
            style={{ textAlign: 'left' }}
            title={one.text}
            onClick={() => onChoose(one)}
          >
            {one.text.trim().slice(0, SHOWN).replace(/\s+/g, ' ')}
          </button>
          <span class="muted nowrap">{summaryOf(one.state.result!)}</span>
        </li>
      ))}
    </ul>
  );
}
