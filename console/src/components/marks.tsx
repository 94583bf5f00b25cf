// Marks on the time bar for queries that changed or deleted many rows. Each links to the query's undo page.
//
// Where marks would overlap, the largest is shown. The Time page lists all of them.
import { useRef } from 'preact/hooks';
import { count, formatTime } from '../format';
import type { Range } from '../state/activity';
import { isUndo, undoneQueries } from '../state/undos';
import { type WriteQuery, urlOf, describeCounts, labelOf, touchedRows } from '../state/writes';
import { useRovingFocus } from './roving_focus';

const SPACING_PX = 10, // pixels between two marks
  CHARACTER_PX = 7.2,
  ROUTINE = 3; // runs per day from which a query counts as routine

interface Mark {
  write: WriteQuery;
  x: number;
  label: string;
  isLeft: boolean;
}

/** Whether a mark is faded: its query is routine, has been undone, or is itself an undo. */
const isFaded = ({ query, times = 1 }: WriteQuery): boolean =>
  times >= ROUTINE || undoneQueries.value.has(query) || isUndo(query);

const isLoop = ({ queries = 1 }: WriteQuery): boolean => queries > 1;

/** The candidate labels of a mark, longest first. */
function labelsOf(write: WriteQuery): string[] {
  const done = `${count(touchedRows(write))} ${write.deleted > write.changed ? 'deleted' : 'changed'}`;
  return [write.user ? `${done} by ${write.user}` : done, done];
}

/** Lays out the marks that fit into `width` pixels, preferring single queries to loops, and then the largest. */
export function layOut(writes: WriteQuery[], { low, high }: Range, width: number): Mark[] {
  const marks: Mark[] = [];
  const taken: [number, number][] = [];
  const isFree = (from: number, to: number): boolean => taken.every(([start, end]) => to < start || from > end);
  for (const write of [...writes].sort(
    (a, b) =>
      Number(isLoop(a)) - Number(isLoop(b)) ||
      Number(isLoop(a) && isFaded(a)) - Number(isLoop(b) && isFaded(b)) ||
      touchedRows(b) - touchedRows(a),
  )) {
    const at = Date.parse(write.time);
    const x = (width * (at - low)) / (high - low);
    if (at < low || at > high || !isFree(x - SPACING_PX / 2, x + SPACING_PX / 2)) continue;
    const taking = (label: string): [number, number, boolean] => {
      const room = label.length * CHARACTER_PX + SPACING_PX,
        isLeft = x + room > width;
      return isLeft ? [x - room, x + SPACING_PX / 2, true] : [x - SPACING_PX / 2, x + room, false];
    };
    const labels = isFaded(write) ? [] : labelsOf(write);
    const label = labels.find(text => taking(text)[0] > -SPACING_PX && isFree(taking(text)[0], taking(text)[1])) ?? '';
    const [from, to, isLeft] = taking(label);
    taken.push([from, to]);
    marks.push({ write, x, label, isLeft });
  }
  return marks.sort((a, b) => a.x - b.x);
}

export function Marks({ writes, view, width }: { writes: WriteQuery[]; view: Range; width: number }) {
  const container = useRef<HTMLElement>(null);
  useRovingFocus(container);
  return (
    <nav class="marks" aria-label="Queries that changed many rows" ref={container}>
      {layOut(writes, view, width).map(({ write, x, label, isLeft }) => {
        const description = `${formatTime(Date.parse(write.time), true)}: ${labelOf(write.user)} ${describeCounts(write)} of ${write.tables.join(', ')}${isLoop(write) ? ` in ${count(write.queries!)} queries` : ''}${undoneQueries.value.has(write.query) ? ', undone' : ''}`;
        return (
          <a
            key={write.query}
            class={`${isLeft ? 'near' : ''} ${isFaded(write) ? 'over' : ''}`}
            style={{ left: `${(100 * x) / width}%` }}
            href={urlOf(write.query)}
            aria-label={[label, description].filter(Boolean).join(', ')}
            title={`${description}\n${write.text}`}
          >
            {label && <span>{label}</span>}
          </a>
        );
      })}
    </nav>
  );
}
