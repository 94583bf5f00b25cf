// A virtualized table: only the visible rows are in the DOM.
import type { ComponentChildren, RefObject } from 'preact';
import { useEffect, useMemo, useRef, useState } from 'preact/hooks';
import { formatLine, plural } from '../format';
import { type Column, PADDING, cellOf, columnsOf, fitColumns, idOf } from './columns';
import { Icon } from './icons';

const LINE = 33,
  OVERSCAN = 12,
  NAMED_FIELDS = 5;

const widthOf = (columns: Column[]): string =>
  `calc(${columns.reduce((sum, column) => sum + column.letters, 0).toFixed(1)}ch + ${columns.length * PADDING}px)`;

/** Enables editing cells in place. */
export interface Editing {
  canEdit: (row: unknown, name: string) => boolean;
  editor: (row: unknown, name: string, close: () => void) => ComponentChildren;
}

interface Cell {
  row: number;
  column: number;
}

/** The edit button of the hovered cell. */
function EditButton({ grid, onEdit }: { grid: RefObject<HTMLDivElement | null>; onEdit: (cell: Cell) => void }) {
  const [over, setOver] = useState<HTMLElement>();
  useEffect(() => {
    const element = grid.current!;
    const move = (event: PointerEvent): void => {
      if (event.pointerType === 'mouse')
        setOver((event.target as HTMLElement).closest<HTMLElement>('.fits') ?? undefined);
    };
    const leave = (event: PointerEvent): void => {
      if (!(event.relatedTarget as HTMLElement | null)?.closest?.('.pen')) setOver(undefined);
    };
    const hide = (): void => setOver(undefined);
    element.addEventListener('pointerover', move);
    element.addEventListener('pointerleave', leave);
    element.addEventListener('scroll', hide);
    return () => {
      element.removeEventListener('pointerover', move);
      element.removeEventListener('pointerleave', leave);
      element.removeEventListener('scroll', hide);
    };
  }, []);
  if (!over?.isConnected) return null;
  const cell = over.getBoundingClientRect(),
    room = grid.current!.getBoundingClientRect();
  const right = Math.min(cell.right, room.right);
  return (
    <button
      class="button icon pen"
      tabIndex={-1}
      aria-label="Edit this value"
      title="Edit this value (F2)"
      style={{ left: `${right - 30}px`, top: `${cell.top + 3}px` }}
      onPointerLeave={event => {
        if (!grid.current?.contains(event.relatedTarget as Node | null)) setOver(undefined);
      }}
      onClick={() => {
        onEdit({ row: Number(over.dataset.row), column: Number(over.dataset.column) });
        setOver(undefined);
      }}
    >
      <Icon name="pen" size={14} />
    </button>
  );
}

interface GridProps {
  label: string;
  rows: unknown[];
  primaryKey?: string;
  onOpen?: (row: unknown, container: number) => void;
  /** Called near the last row, to fetch more. */
  onEnd?: () => void;
  editing?: Editing;
  /** Makes the column headers buttons. */
  sorting?: { column: string | undefined; isDown: boolean; onSort: (column: string) => void };
  /** The rows belong to an earlier query. */
  isStale?: boolean;
}

export function Grid({ label, rows, primaryKey = 'id', onOpen, onEnd, editing, sorting, isStale }: GridProps) {
  const container = useRef<HTMLDivElement>(null);
  const [viewport, setViewport] = useState({ first: 0, last: 40 });
  const [chosen, setChosen] = useState<Cell>({ row: -1, column: -1 });
  const [writing, setWriting] = useState<Cell & { key: string }>();

  const before = useRef<Column[]>([]);
  const [expanded, setExpanded] = useState(new Map<string, boolean>());
  const [widthPx, setWidthPx] = useState(0);
  const { columns: natural, omitted } = useMemo(
    () => columnsOf(rows, primaryKey, (editing ?? sorting) ? before.current : [], expanded),
    [rows, primaryKey, expanded],
  );
  const columns = (before.current = fitColumns(natural, primaryKey, widthPx));
  const toggle = (path: string[], isExpanded: boolean) => (
    <button
      class="expander"
      aria-label={`${isExpanded ? 'Collapse' : 'Expand'} ${path.join('.')}`}
      title={isExpanded ? `Show ${path.join('.')} as one column` : `Show the fields of ${path.join('.')} as columns`}
      onClick={() => {
        setWriting(undefined);
        setExpanded(new Map(expanded).set(idOf(path), !isExpanded));
        container.current!.focus({ preventScroll: true });
      }}
    >
      {isExpanded ? '◂' : '▸'}
    </button>
  );
  const canEdit = (row: unknown, column: Column | undefined): boolean =>
    row !== undefined && column?.path.length === 1 && Boolean(editing?.canEdit(row, column.name));
  const updateViewport = (): void => {
    const grid = container.current;
    if (!grid) return;
    setWidthPx(grid.clientWidth);
    const first = Math.max(0, Math.floor(grid.scrollTop / LINE) - OVERSCAN);
    const last = Math.ceil((grid.scrollTop + grid.clientHeight) / LINE) + OVERSCAN;
    setViewport(old => (old.first === first && old.last === last ? old : { first, last }));
    if (last >= rows.length && grid.clientHeight) onEnd?.();
  };
  useEffect(() => {
    updateViewport();
    const observer = new ResizeObserver(updateViewport);
    observer.observe(container.current!);
    return () => observer.disconnect();
  }, [rows]);
  const keyAt = (row: number): string => JSON.stringify(cellOf(rows[row], [primaryKey])) ?? '';
  // Editing ends if another row moves to this position.
  const edited = writing && keyAt(writing.row) === writing.key ? writing : undefined;
  const edit = (cell: Cell): void => {
    if (!canEdit(rows[cell.row], columns[cell.column])) return;
    setChosen(cell);
    setWriting({ ...cell, key: keyAt(cell.row) });
  };
  const stopEditing = (): void => {
    setWriting(undefined);
    container.current?.focus({ preventScroll: true });
  };
  const navigate = (event: KeyboardEvent): void => {
    if (event.target !== container.current) return; // the key goes to a cell's editor
    const pageful = Math.floor(container.current!.clientHeight / LINE) - 2;
    const down = {
      ArrowDown: 1,
      ArrowUp: -1,
      PageDown: pageful,
      PageUp: -pageful,
      Home: -rows.length,
      End: rows.length,
    }[event.key];
    const aside = { ArrowRight: 1, ArrowLeft: -1 }[event.key];
    if (event.key === 'Enter' && rows[chosen.row] !== undefined) {
      event.preventDefault(); // or it would press the button that gets the focus, which closes the document again
      onOpen?.(rows[chosen.row], chosen.row);
    }
    if (event.key === 'F2') edit(chosen);
    if (down === undefined && aside === undefined) return;
    event.preventDefault();
    const row = Math.min(Math.max(chosen.row + (down ?? 0), 0), rows.length - 1);
    const column = Math.min(Math.max(chosen.column + (aside ?? 0), -1), columns.length - 1);
    setChosen({ row, column });
    const top = row * LINE,
      grid = container.current!;
    if (top < grid.scrollTop) grid.scrollTop = top;
    else if (top + 2 * LINE > grid.scrollTop + grid.clientHeight) grid.scrollTop = top + 2 * LINE - grid.clientHeight;
    requestAnimationFrame(() =>
      document.getElementById(`cell-${row}-${column}`)?.scrollIntoView({ block: 'nearest', inline: 'nearest' }),
    );
  };
  const shown = rows.slice(viewport.first, viewport.last).map((row, at) => ({ row, number: viewport.first + at }));
  if (edited && !shown.some(one => one.number === edited.row) && edited.row < rows.length)
    shown.push({ row: rows[edited.row], number: edited.row }); // keep the editor mounted while it is scrolled out of view
  const isSeen = shown.some(one => one.number === chosen.row);
  return (
    <>
      <div
        class={isStale ? 'grid old' : 'grid'}
        aria-busy={isStale}
        role="grid"
        aria-label={label}
        aria-rowcount={rows.length + 1}
        tabIndex={0}
        ref={container}
        aria-activedescendant={
          !isSeen ? undefined : chosen.column < 0 ? `row-${chosen.row}` : `cell-${chosen.row}-${chosen.column}`
        }
        onScroll={updateViewport}
        onKeyDown={navigate}
      >
        <div class="head" role="row" aria-rowindex={1}>
          {columns.map(column => (
            <div
              class={`cell ${column.isNumber ? 'number' : ''}`}
              role="columnheader"
              aria-sort={sorting?.column !== column.name ? undefined : sorting.isDown ? 'descending' : 'ascending'}
              key={column.id}
              style={{ width: widthOf([column]) }}
            >
              {column.parent && toggle(column.parent, true)}
              {sorting && column.path.length === 1 ? (
                <button
                  title={`Sort by ${column.name}`}
                  onClick={() => {
                    container.current!.scrollTop = 0;
                    sorting.onSort(column.name);
                  }}
                >
                  <b>{column.name}</b>
                </button>
              ) : (
                <b title={column.name}>{column.name}</b>
              )}
              {column.canExpand && toggle(column.path, false)}
            </div>
          ))}
        </div>
        <div role="rowgroup" style={{ height: `${rows.length * LINE}px`, width: widthOf(columns) }}>
          {shown.map(({ row, number }) => (
            <div
              class={`line ${onOpen ? 'opens' : ''} ${number === edited?.row ? 'edited' : ''}`}
              role="row"
              key={number}
              id={`row-${number}`}
              aria-rowindex={number + 2}
              aria-selected={number === chosen.row}
              style={{ top: `${(number + 1) * LINE}px` }}
              onClick={event => {
                if ((event.target as HTMLElement).closest('.writing')) return;
                setChosen({ row: number, column: -1 });
                onOpen?.(row, number);
              }}
            >
              {columns.map((column, at) => {
                const value = cellOf(row, column.path);
                const text = formatLine(value);
                const isEdited = edited?.row === number && edited.column === at;
                const fits = canEdit(row, column);
                const isChosen = chosen.row === number && chosen.column === at;
                return (
                  <div
                    class={`cell ${column.isNumber ? 'number' : ''} ${value === null ? 'none' : ''} ${fits ? 'fits' : ''} ${isChosen ? 'chosen' : ''} ${isEdited ? 'writing' : ''}`}
                    role="gridcell"
                    key={column.id}
                    title={!isEdited && text.length > column.letters ? text : undefined}
                    id={`cell-${number}-${at}`}
                    data-row={number}
                    data-column={at}
                    style={{ width: widthOf([column]) }}
                  >
                    {isEdited ? editing!.editor(row, column.name, stopEditing) : text}
                  </div>
                );
              })}
            </div>
          ))}
        </div>
      </div>
      {omitted.length > 0 && (
        <p class="muted omitted" role="note">
          No column for {plural(omitted.length, 'more field')}: {formatLine(omitted.slice(0, NAMED_FIELDS).join(', '))}
          {omitted.length > NAMED_FIELDS ? ' …' : '.'}
          {onOpen && ' Click a row to see all of its fields.'}
        </p>
      )}
      {editing && <EditButton grid={container} onEdit={edit} />}
    </>
  );
}
