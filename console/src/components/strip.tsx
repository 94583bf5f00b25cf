// A slider over a time range that shows writes, base backups, drops and gaps.
import { useEffect, useRef, useState } from 'preact/hooks';
import { day, plural, formatTime } from '../format';
import type { DropRow } from '../reql/rows';
import { type Range, type Span, span } from '../state/activity';
import { serverStatus } from '../state/server';
import { Marks } from './marks';

const DAY_MS = 86_400_000,
  FULL_BAR_CHANGES = 100; // the fewest changes that give a bar its full height
const LETTER_PX = 6.5; // of a label
const TICKS = [
  ...[5, 10, 15, 30].map(seconds => seconds * 1000),
  ...[1, 2, 5, 10, 15, 30, 60, 120, 180, 360, 720, 1440, 2880, 7 * 1440, 30 * 1440, 90 * 1440, 365 * 1440].map(
    minutes => minutes * 60_000,
  ),
];

/** The SVG path of the write histogram. The scale is logarithmic, so that a few writes remain visible next to many. */
export function writesPath({ activity }: Span, { low, high }: Range): string {
  const bars = (activity?.bars ?? []).filter(bar => bar.high > low && bar.low < high);
  const max = Math.max(...bars.map(({ rows }) => rows), FULL_BAR_CHANGES);
  return bars
    .map(bar => {
      const height = (24 * Math.log1p(bar.rows)) / Math.log1p(max),
        width = (100 * (bar.high - bar.low)) / (high - low);
      return `M${((100 * (bar.low - low)) / (high - low)).toFixed(3)} 24v${(-height).toFixed(2)}h${Math.max(width * 0.8, 0.05).toFixed(3)}V24z`;
    })
    .join('');
}

/** Round times for labels. */
export function ticks(low: number, high: number, max: number): number[] {
  const step = TICKS.find(size => (high - low) / size <= max) ?? TICKS.at(-1)!;
  const zone = new Date(high).getTimezoneOffset() * 60_000;
  const found: number[] = [];
  for (let at = Math.ceil((low - zone) / step) * step + zone; at < high; at += step) found.push(at);
  return found;
}

export const iso = (ms: number): string => new Date(ms).toISOString();

interface StripProps {
  span: Span;
  /** The visible range; by default, the whole span. */
  view?: Range;
  chosen: number | null;
  onChoose: (ms: number | null) => void;
  label: string;
  until?: number | null;
  onZoom?: (factor: number) => void;
}

export function Strip({ span: shown, view = shown, chosen, onChoose, label, until, onZoom }: StripProps) {
  const container = useRef<HTMLDivElement>(null);
  const [hover, setHover] = useState<number | null>(null);
  const [drag, setDrag] = useState<number | null>(null);
  const [width, setWidth] = useState(1000);
  useEffect(() => {
    const observer = new ResizeObserver(([entry]) => setWidth(entry!.contentRect.width));
    observer.observe(container.current!);
    return () => observer.disconnect();
  }, []);
  const { activity } = shown,
    { low, high } = view;
  const endsNow = high >= (span.value?.high ?? 0);
  const percent = (ms: number): string => `${Math.min(Math.max((100 * (ms - low)) / (high - low), 0), 100)}%`;
  const timeAt = (event: PointerEvent): number => {
    const box = container.current!.getBoundingClientRect();
    const share = Math.min(Math.max((event.clientX - box.left) / box.width, 0), 1);
    return Math.round((low + share * (high - low)) / 1000) * 1000;
  };
  const isNow = (ms: number): boolean => endsNow && ms >= high - (high - low) * 0.004;
  const navigate = (event: KeyboardEvent): void => {
    const step = (high - low) / (event.shiftKey ? 10 : 100);
    const from = chosen ?? high;
    const next = {
      ArrowLeft: from - step,
      ArrowDown: from - step,
      ArrowRight: from + step,
      ArrowUp: from + step,
      Home: low,
      End: high,
    }[event.key];
    if (event.key === 'Escape') onChoose(null);
    if (event.key === '+' || event.key === '-') onZoom?.(event.key === '+' ? 0.5 : 2);
    if (next === undefined) return;
    event.preventDefault();
    const bounded = Math.round(Math.max(next, low) / 1000) * 1000;
    onChoose(endsNow && bounded >= high ? null : bounded);
  };
  const inView = (drop: DropRow): boolean => Date.parse(drop.time) >= low && Date.parse(drop.time) <= high;
  const images = (serverStatus.value?.vaults ?? []).flatMap(vault => vault.inventory?.images ?? []);
  const at = drag ?? chosen ?? high;
  const pointed = drag ?? hover;
  const marks = ticks(low, high, Math.max(2, width / 110));
  const step = marks.length > 1 ? marks[1]! - marks[0]! : high - low;
  const short = (ms: number): string => (step >= DAY_MS ? day(ms) : formatTime(ms, step < 60_000));
  const firstLabel = width > 500 ? short(low) : '',
    lastLabel = endsNow ? 'now' : width > 500 ? short(high) : '';
  /** The distance that the middle of a label keeps from an edge with another label. */
  const marginPx = (label: string, atEdge: string): number => (label.length / 2 + atEdge.length + 2) * LETTER_PX;
  return (
    <div class="strips">
      <div
        class="strip"
        ref={container}
        role="slider"
        tabIndex={0}
        aria-label={label}
        aria-valuemin={low}
        aria-valuemax={high}
        aria-valuenow={at}
        aria-valuetext={chosen === null ? 'now' : formatTime(chosen, true)}
        onKeyDown={navigate}
        onPointerMove={event => {
          const ms = timeAt(event);
          setHover(ms);
          if (drag !== null) setDrag(ms);
        }}
        onPointerLeave={() => setHover(null)}
        onPointerDown={event => {
          container.current!.setPointerCapture(event.pointerId);
          setDrag(timeAt(event));
        }}
        onPointerCancel={() => setDrag(null)}
        onPointerUp={event => {
          if (drag !== null) {
            const ms = timeAt(event);
            setDrag(null);
            onChoose(isNow(ms) ? null : ms);
          }
        }}
      >
        <svg viewBox="0 0 100 24" preserveAspectRatio="none" aria-hidden="true">
          <path class="writes" d={writesPath(shown, view)} />
          {activity?.gaps.map(([from, to]) => {
            const x = (100 * (Date.parse(from) - low)) / (high - low);
            return (
              <rect
                key={from}
                class="gap"
                x={x}
                width={Math.max((100 * (Date.parse(to) - low)) / (high - low) - x, 0.3)}
                y="0"
                height="24"
                vector-effect="non-scaling-stroke"
              />
            );
          })}
          <path class="ground" d="M0 24H100" vector-effect="non-scaling-stroke" />
        </svg>
        {until !== undefined && (
          <i class="between" style={{ left: percent(at), right: `calc(100% - ${percent(until ?? high)})` }} />
        )}
        {images
          .filter(image => image.time_ms >= low && image.time_ms <= high)
          .map(image => (
            <i
              class="image"
              key={image.image}
              style={{ left: percent(image.time_ms) }}
              title={`Base backup of ${formatTime(image.time_ms)}, ${plural(image.rows, 'row')}`}
            />
          ))}
        {activity?.drops.filter(inView).map(drop => (
          <i
            class="drop"
            key={`${drop.uuid}${drop.log_index}`}
            style={{ left: percent(Date.parse(drop.time)) }}
            title={`${drop.table} was dropped ${formatTime(Date.parse(drop.time), true)}`}
          />
        ))}
        {marks.map(ms => {
          const x = (width * (ms - low)) / (high - low);
          return x > marginPx(short(ms), firstLabel) && x < width - marginPx(short(ms), lastLabel) ? (
            <span class="label" key={ms} style={{ left: percent(ms) }}>
              {short(ms)}
            </span>
          ) : null;
        })}
        <span class="label first" style={{ left: '0' }}>
          {firstLabel}
        </span>
        <span class="label last" style={{ left: '100%' }}>
          {lastLabel}
        </span>
        {pointed !== null && (
          <div class={`hover ${(pointed - low) / (high - low) > 0.8 ? 'near' : ''}`} style={{ left: percent(pointed) }}>
            <span>
              {isNow(pointed) ? 'now' : formatTime(pointed, true)}
              {changesAt(shown, pointed)}
            </span>
          </div>
        )}
        {at >= low && at <= high && <i class="hand" style={{ left: percent(at) }} />}
      </div>
      {activity && <Marks writes={activity.large} view={view} width={width} />}
    </div>
  );
}

function changesAt({ activity }: Span, ms: number): string {
  const bar = activity?.bars.find(one => one.low <= ms && ms < one.high);
  return bar ? ` · ${plural(bar.rows, 'change')}` : '';
}
