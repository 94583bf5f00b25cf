// The dropped tables that can be restored, as the Data and Time pages list them.
import { useEffect } from 'preact/hooks';
import { ActionButton } from '../components/action';
import { Icon } from '../components/icons';
import { openRestore } from '../components/restore';
import { bytes, formatTime, plural } from '../format';
import type { DropRow } from '../reql/rows';
import type { Action } from '../state/actions';
import { refreshActivity, span } from '../state/activity';
import { type DatabaseName, namesIn } from '../state/catalog';
import { useQuery } from '../state/query';
import { loadMembers } from '../state/server';

const SHOWN = 20,
  SIZES_S = 20;

/** isTaken: another table has its name now. bytes: its size on the disk, while the server keeps it there. */
export type Dropped = DropRow & { isTaken: boolean; bytes: number | undefined };

/** The latest drops of tables that do not exist now, and the number of older ones. */
export function useDropped(databases: DatabaseName[] | undefined): { shown: Dropped[]; more: number } {
  useEffect(refreshActivity, []);
  const drops = databases && span.value?.activity?.drops;
  const { value: members } = useQuery(
    async signal => (drops?.length ? loadMembers(signal) : []),
    [drops?.length],
    SIZES_S,
  );
  const kept = members?.find(one => one.is_leader)?.disk?.kept_tables ?? [];
  const ids = new Set(databases?.flatMap(db => db.tables.map(table => table.id))),
    names = new Set(namesIn(databases ?? []));
  const newestFirst = (drops ?? []).toSorted((a, b) => b.log_index - a.log_index);
  const latest = newestFirst.filter(drop => !ids.has(drop.uuid) && ids.add(drop.uuid));
  const shown = latest.slice(0, SHOWN).map(drop => ({
    ...drop,
    isTaken: names.has(drop.table),
    bytes: kept.find(one => one.log_index === drop.log_index && `${one.db}.${one.table}` === drop.table)?.bytes,
  }));
  return { shown, more: latest.length - shown.length };
}

export const describeDrop = (drop: Dropped): string =>
  [formatTime(Date.parse(drop.time), true), drop.bytes !== undefined && bytes(drop.bytes)].filter(Boolean).join(', ');

export const describeOlder = (more: number): string =>
  `${plural(more, 'older drop')} not shown. \`rewinddb undrop --list\` lists all.`;

/** If the table's name is taken, a dialog asks whether to restore it beside the new table or in its place. */
export function Undrop({ drop }: { drop: Dropped }) {
  const to = `before-drop:${drop.table}@${drop.log_index}`,
    title = `Undrop ${drop.table}`;
  const undrop: Action = writer =>
    drop.isTaken
      ? openRestore({ to, title, name: drop.table, isFixed: true })
      : writer.start({ table: 'restores', title, row: { to, table: drop.table } });
  return (
    <ActionButton action={undrop}>
      <Icon name="undo" size={16} />
      {drop.isTaken ? 'Undrop …' : 'Undrop'}
    </ActionButton>
  );
}
