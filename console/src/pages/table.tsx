// The page of one table, with its tabs.
import { ErrorMessage } from '../components/message';
import { plural } from '../format';
import { Empty, Pill } from '../components/controls';
import { Gaps } from '../components/gaps';
import { useQuery } from '../state/query';
import { href, viewedTime, path } from '../state/route';
import { type TableInfo, type TableName, infoOf } from '../state/catalog';
import { may } from '../state/permissions';
import { isAdmin } from '../state/session';
import { Documents } from '../table/documents';
import { Indexes } from '../table/indexes';
import { Feed } from '../table/changes';
import { Settings } from '../table/settings';

const TABS = { documents: 'Documents', indexes: 'Indexes', changes: 'Changes', settings: 'Settings' };

export function TablePage({
  db,
  table,
  known,
  isMissing,
}: {
  db: string;
  table: string;
  known: TableName | undefined;
  isMissing: boolean;
}) {
  const tab = path.value[3] ?? 'documents';
  const isNow = viewedTime.value === null;
  const mayRead = isNow ? may('read', db, table) : known !== undefined, // the past lists only readable tables
    mayConfigure = isNow && may('config', db, table);
  const info = useQuery<TableInfo | undefined>(
    async signal =>
      known?.primaryKey ? { primary_key: known.primaryKey } : mayRead ? infoOf(db, table, signal) : undefined,
    [db, table, viewedTime.value, known?.primaryKey, mayRead],
  );
  const primaryKey = known?.primaryKey ?? info.value?.primary_key;
  const gap = isNow ? undefined : info.value?.not_in_step;
  if (isMissing || (isNow && !mayRead && !mayConfigure))
    return (
      <Empty
        title={`There ${isNow ? 'is' : 'was'} no table ${db}.${table}${isNow ? '' : ' at that time'}${isAdmin.value ? '' : ' that you may use'}`}
      >
        <a class="button" href={href(['data'])}>
          All tables
        </a>
      </Empty>
    );
  return (
    <>
      <header class="row wrap">
        <a class="narrow-only button plain" href={href(['data'])}>
          ‹ All
        </a>
        <h1 class="truncate">
          {db}.{table}
        </h1>
        {known?.rows !== undefined && <span class="muted">{plural(known.rows, 'document')}</span>}
        {!isNow && <Pill tone="past">past version</Pill>}
      </header>
      <Gaps gaps={gap && [{ table: `${db}.${table}`, ...gap }]} />
      <nav class="tabs" aria-label="Table sections">
        {Object.entries(TABS)
          .filter(([name]) => isNow || name === 'documents' || name === 'indexes')
          .filter(([name]) => (name === 'settings' ? mayConfigure : mayRead))
          .map(([name, text]) => (
            <a key={name} href={href(['data', db, table, name])} aria-current={name === tab ? 'page' : undefined}>
              {text}
            </a>
          ))}
      </nav>
      {mayConfigure && (tab === 'settings' || !mayRead) ? (
        <Settings db={db} table={table} />
      ) : known === undefined || primaryKey === undefined ? (
        info.error ? (
          <ErrorMessage error={info.error} />
        ) : (
          <p class="muted">Reading the table …</p>
        )
      ) : tab === 'indexes' ? (
        <Indexes db={db} table={table} canChange={mayConfigure} />
      ) : tab === 'changes' && isNow ? (
        <Feed db={db} table={table} primaryKey={primaryKey} />
      ) : (
        <Documents db={db} table={table} known={known} primaryKey={primaryKey} />
      )}
    </>
  );
}
