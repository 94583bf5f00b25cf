// Marks on the time bar for queries that changed or deleted many rows. Each links to the query's undo page.
//
// Where marks would overlap, the likeliest accident is shown. The Time page lists all of them.
import { useRef } from 'preact/hooks';
import { count, formatTime } from '../format';
import type { LargeWriteRow } from '../reql/rows';
import { type Range } from '../state/activity';
import { formatTag } from '../state/selectors';
import { isUndo, undoOf } from '../state/undos';
import { urlOf, describeCounts, isErasure, isLoop, labelOf, touchedRows } from '../state/writes';
import { useRovingFocus } from './roving_focus';

const SPACING_PX = 10, // pixels between two marks
  CHARACTER_PX = 7.2;
const RANK = { single: 0, undone: 1, routine: 2, loop: 3, routineLoop: 4 };

interface Mark {
  write: LargeWriteRow;
  x: number;
  label: string;
  isLeft: boolean;
}

/** Whether a mark is faded: its query is routine, has been undone, or is an undo or an erasure. */
const isFaded = (write: LargeWriteRow): boolean =>
  write.is_routine || undoOf(write) !== undefined || isUndo(write.query) || isErasure(write);

/** How likely a write is to be an accident, from 0 for the likeliest. An application's ordinary traffic is a loop. */
function rankOf(write: LargeWriteRow): number {
  if (undoOf(write) && !isUndo(write.query)) return RANK.undone;
  if (isLoop(write)) return isFaded(write) ? RANK.routineLoop : RANK.loop;
  return isFaded(write) ? RANK.routine : RANK.single;
}

/** The candidate labels of a mark, longest first. */
function labelsOf(write: LargeWriteRow): string[] {
  const done = `${count(touchedRows(write))} ${write.deleted > write.changed ? 'deleted' : 'changed'}`;
  if (rankOf(write) === RANK.undone) return [`${done}, undone`, 'undone'];
  return [write.user ? `${done} by ${write.user}` : done, done];
}

/** Lays out the marks that fit into `width` pixels, by rank and then by size. */
export function layOut(writes: LargeWriteRow[], { low, high }: Range, width: number): Mark[] {
  const candidates = writes
    .map(write => ({ write, rank: rankOf(write), x: (width * (Date.parse(write.time) - low)) / (high - low) }))
    .filter(({ x }) => x >= 0 && x <= width)
    .sort((a, b) => a.rank - b.rank || touchedRows(b.write) - touchedRows(a.write));
  const accidents = candidates.filter(({ rank }) => rank <= RANK.undone);
  const marks: Mark[] = [];
  const taken: [number, number][] = [];
  const isFree = (from: number, to: number): boolean => taken.every(([start, end]) => to < start || from > end);
  for (const { write, rank, x } of candidates) {
    const bare = { label: '', isLeft: false, from: x - SPACING_PX / 2, to: x + SPACING_PX / 2 };
    if (!isFree(bare.from, bare.to)) continue;
    const hasLabel = rank <= RANK.undone || (rank === RANK.loop && !accidents.length);
    const covered = ({ from, to }: typeof bare): number =>
      accidents.filter(other => other.x >= from - SPACING_PX / 2 && other.x <= to + SPACING_PX / 2).length;
    // Of two accidents in a row, the first has its label on the left, and the second on the right.
    const [{ label, isLeft, from, to } = bare] = (hasLabel ? labelsOf(write) : [])
      .flatMap(text => {
        const room = text.length * CHARACTER_PX + SPACING_PX;
        return [
          { ...bare, label: text, to: x + room },
          { ...bare, label: text, from: x - room, isLeft: true },
        ];
      })
      .filter(one => one.from > -SPACING_PX && (one.isLeft || one.to <= width) && isFree(one.from, one.to))
      .sort((a, b) => covered(a) - covered(b));
    taken.push([from, to]);
    marks.push({ write, x, label, isLeft });
  }
  return marks.sort((a, b) => a.x - b.x);
}

export function Marks({ writes, view, width }: { writes: LargeWriteRow[]; view: Range; width: number }) {
  const container = useRef<HTMLElement>(null);
  useRovingFocus(container);
  return (
    <nav class="marks" aria-label="Queries that changed many rows" ref={container}>
      {layOut(writes, view, width).map(({ write, x, label, isLeft }) => {
        const description = `${formatTime(Date.parse(write.time), true)}: ${labelOf(write.user)} ${describeCounts(write)} of ${write.tables.join(', ')}${write.queries > 1 ? ` in ${count(write.queries)} queries` : ''}${undoOf(write) ? ', undone' : ''}`;
        return (
          <a
            key={write.query}
            class={`${isLeft ? 'near' : ''} ${isFaded(write) ? 'over' : ''}`}
            style={{ left: `${(100 * x) / width}%` }}
            href={urlOf(write.query)}
            aria-label={[label, description].filter(Boolean).join(', ')}
            title={[description, write.text, ...Object.entries(write.tags ?? {}).map(formatTag)].join('\n')}
          >
            {label && <span>{label}</span>}
          </a>
        );
      })}
    </nav>
  );
}
