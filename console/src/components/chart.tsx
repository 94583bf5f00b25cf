// A time series chart, drawn by uPlot in the console's colors.
import { useEffect, useRef } from 'preact/hooks';
import uPlot from 'uplot';
import 'uplot/dist/uPlot.min.css';

const MIN_SPAN_S = 60; // the shortest time axis

export interface Line {
  label: string;
  color: string;
  values: (number | null)[];
}

const colorOf = (name: string): string => {
  const probe = document.createElement('i');
  probe.style.color = `var(${name})`;
  document.body.append(probe);
  const color = getComputedStyle(probe).color;
  probe.remove();
  return color;
};

/** times: in seconds since 1970. */
export function Chart({
  times,
  lines,
  height,
  label,
  unit,
}: {
  times: number[];
  lines: Line[];
  height: number;
  label: string;
  unit: (value: number) => string;
}) {
  const container = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | undefined>(undefined);
  const data = [times, ...lines.map(line => line.values)] as uPlot.AlignedData;
  const latest = useRef(data);
  latest.current = data;
  useEffect(() => {
    const dark = matchMedia('(prefers-color-scheme: dark)');
    const draw = (): void => {
      plot.current?.destroy();
      const muted = colorOf('--muted'),
        grid = { stroke: colorOf('--line'), width: 1 };
      const axis = { stroke: muted, grid, ticks: { show: false }, font: '11px system-ui, sans-serif' };
      plot.current = new uPlot(
        {
          width: container.current!.clientWidth,
          height,
          legend: { show: false },
          cursor: { y: false, points: { size: 6 } },
          scales: {
            x: { range: (_, first, last) => [Math.min(first ?? 0, (last ?? 0) - MIN_SPAN_S), last ?? 0] },
            y: { range: (_, __, max) => [0, Math.max(1, max * 1.15)] },
          },
          axes: [
            {
              ...axis,
              size: 28,
              values: (_, at) => at.map(second => new Date(second * 1000).toTimeString().slice(0, 8)),
              space: 90,
            },
            { ...axis, size: 48, values: (_, at) => at.map(unit) },
          ],
          series: [
            {},
            ...lines.map(line => ({
              label: line.label,
              stroke: colorOf(line.color),
              width: 2,
              points: { show: (_: uPlot, __: number, first: number, last: number) => last <= first },
              fill: `color-mix(in srgb, ${colorOf(line.color)} 12%, transparent)`,
            })),
          ],
        },
        latest.current,
        container.current!,
      );
    };
    draw();
    const observer = new ResizeObserver(() => plot.current?.setSize({ width: container.current!.clientWidth, height }));
    observer.observe(container.current!);
    dark.addEventListener('change', draw);
    return () => {
      observer.disconnect();
      dark.removeEventListener('change', draw);
      plot.current?.destroy();
    };
  }, [lines.length, height]);
  useEffect(() => {
    plot.current?.setData(data);
  }, [times.at(-1), times.length, ...lines.map(line => line.values.at(-1))]);
  return <div ref={container} role="img" aria-label={label} style={{ height: `${height}px`, minWidth: '0' }} />;
}
