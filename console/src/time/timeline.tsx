// The zoomable timeline of the Time page.
import { useEffect, useRef, useState } from 'preact/hooks';
import { ErrorMessage } from '../components/message';
import { formatTime } from '../format';
import { Strip } from '../components/strip';
import { type Range, activityOf, span } from '../state/activity';
import { pause, useQuery } from '../state/query';

const MINUTE = 60_000,
  HOUR = 60 * MINUTE,
  DAY = 24 * HOUR;
const WINDOWS: [string, number][] = [
  ['All', Infinity],
  ['Year', 365 * DAY],
  ['Month', 30 * DAY],
  ['Day', DAY],
  ['Hour', HOUR],
  ['10 min', 10 * MINUTE],
  ['1 min', MINUTE],
];
const ZOOMING_MS = 300; // until then, the coarse bars are shown
const MIN_WIDTH_MS = MINUTE / 2;

export function Timeline({
  chosen,
  until,
  onChoose,
}: {
  chosen: number | null;
  until?: number | null;
  onChoose: (ms: number | null) => void;
}) {
  const all = span.value!;
  const [range, setRange] = useState<Range | null>(null);
  const container = useRef<HTMLDivElement>(null);
  const { low, high } = range ?? all;
  const { value: detail, error } = useQuery(
    async signal => {
      if (range === null) return null;
      await pause(ZOOMING_MS);
      signal.throwIfAborted();
      return activityOf(low, high, signal);
    },
    [range],
  );
  const show = (start: number, width: number): void => {
    const first = Math.min(Math.max(start, all.low), all.high - width);
    setRange(width >= all.high - all.low ? null : { low: first, high: first + width });
  };
  const zoom = (size: number, around = chosen ?? high, share = 0.5): void => {
    const width = Math.max(size, MIN_WIDTH_MS);
    show(around - width * share, width);
  };
  useEffect(() => {
    const wheel = (event: WheelEvent): void => {
      if (!event.ctrlKey && !event.metaKey) return; // scroll the page instead
      event.preventDefault();
      const box = container.current!.getBoundingClientRect();
      const share = (event.clientX - box.left) / box.width;
      zoom((high - low) * (event.deltaY > 0 ? 1.3 : 0.77), low + share * (high - low), share);
    };
    const element = container.current!;
    element.addEventListener('wheel', wheel, { passive: false });
    return () => element.removeEventListener('wheel', wheel);
  }, [low, high]);
  const size = high - low,
    isFine = size <= 2 * HOUR;
  return (
    <section class="card timeline">
      <header>
        <h2>
          {formatTime(low, isFine)} to {high >= all.high ? 'now' : formatTime(high, isFine)}
        </h2>
        <div class="row">
          <button
            class="button icon"
            aria-label="Earlier"
            disabled={low <= all.low}
            onClick={() => show(low - size / 2, size)}
          >
            ‹
          </button>
          <div class="segment" role="group" aria-label="Time range">
            {WINDOWS.filter(([, width]) => width === Infinity || width < all.high - all.low).map(([text, width]) => (
              <button
                key={text}
                aria-pressed={width === Infinity ? range === null : range !== null && Math.abs(size - width) < 1000}
                onClick={() => zoom(width)}
              >
                {text}
              </button>
            ))}
          </div>
          <button
            class="button icon"
            aria-label="Later"
            disabled={high >= all.high}
            onClick={() => show(low + size / 2, size)}
          >
            ›
          </button>
        </div>
      </header>
      <ErrorMessage error={error} />
      <div class="time large" ref={container}>
        <Strip
          span={detail ?? all}
          view={{ low, high }}
          chosen={chosen}
          until={until}
          onChoose={onChoose}
          onZoom={factor => zoom(size * factor)}
          label={until === undefined ? 'Viewed time' : 'Start of the comparison'}
        />
      </div>
      <p class="muted legend">
        <i class="dot" style={{ color: 'var(--accent)' }} /> backups <i class="dot bad" /> dropped tables{' '}
        <i class="dot large-write" /> queries that changed many rows · the bars are rows that were written or deleted{' '}
        <span class="wide-only">· Ctrl and the wheel zoom, as do + and −</span>
      </p>
    </section>
  );
}
