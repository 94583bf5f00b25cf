// Icons, as SVG strokes on a 24 by 24 grid.
const PATHS = {
  overview: 'M4 19V5M4 19h16M8 15l3-4 3 2 5-7',
  data: 'M12 8c4.4 0 8-1.3 8-3s-3.6-3-8-3-8 1.3-8 3 3.6 3 8 3ZM4 5v14c0 1.7 3.6 3 8 3s8-1.3 8-3V5M4 12c0 1.7 3.6 3 8 3s8-1.3 8-3',
  explore: 'M5 7l5 5-5 5M12 18h7',
  queries: 'M4.500 18a9 9 0 1 1 15 0M12 14l4-5M12 14h.010',
  time: 'M12 3a9 9 0 1 1-8.5 6M3 3v6h6M12 8v4l3 2',
  branches:
    'M7 8a2.500 2.500 0 1 0 0-5 2.500 2.500 0 0 0 0 5ZM7 8v8M7 21a2.500 2.500 0 1 0 0-5 2.500 2.500 0 0 0 0 5ZM17 10a2.500 2.500 0 1 0 0-5 2.500 2.500 0 0 0 0 5ZM17 10c0 4-10 2-10 6',
  backups: 'M4 4h16v6H4zM4 14h16v6H4zM8 7h.010M8 17h.010M12 7h4M12 17h4',
  cluster: 'M12 3v5M12 16v5M5 8h14v8H5zM9 12h.010M12 12h.010M15 12h.010',
  logs: 'M4 6h16M4 11h16M4 16h10',
  search: 'M11 18a7 7 0 1 0 0-14 7 7 0 0 0 0 14ZM20 20l-4-4',
  warning: 'M12 9v4M12 17h.010M10.3 4 2.5 17.5A2 2 0 0 0 4.2 20.5h15.6a2 2 0 0 0 1.7-3L13.7 4a2 2 0 0 0-3.4 0Z',
  close: 'M6 6l12 12M18 6 6 18',
  user: 'M12 12a4 4 0 1 0 0-8 4 4 0 0 0 0 8ZM4 21c0-4 4-6 8-6s8 2 8 6',
  more: 'M5 12h.010M12 12h.010M19 12h.010',
  plus: 'M12 5v14M5 12h14',
  play: 'M7 4v16l13-8Z',
  stop: 'M6 6h12v12H6z',
  undo: 'M9 14 4 9l5-5M4 9h10a6 6 0 0 1 0 12h-3',
  check: 'M5 13l4 4L19 7',
  copy: 'M9 9h11v11H9zM5 15H4V4h11v1',
  down: 'M12 4v12M7 11l5 5 5-5M5 20h14',
  pen: 'M4 20h4L19 9l-4-4L4 16zM13 7l4 4',
  users:
    'M9 11a4 4 0 1 0 0-8 4 4 0 0 0 0 8ZM2 21c0-4 3-6 7-6s7 2 7 6M16 3.500a4 4 0 0 1 0 7M18 15c2.500.600 4 2.500 4 6',
  table: 'M3 5h18v14H3zM3 10h18M9 10v9',
} as const;

export type IconName = keyof typeof PATHS;

export function Icon({ name, size = 18 }: { name: IconName; size?: number }) {
  return (
    <svg
      width={size}
      height={size}
      viewBox="0 0 24 24"
      fill="none"
      stroke="currentColor"
      stroke-width="1.8"
      stroke-linecap="round"
      stroke-linejoin="round"
      aria-hidden="true"
    >
      <path d={PATHS[name]} />
    </svg>
  );
}
