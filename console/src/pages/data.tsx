import { DataDialog } from '../data/dialogs';
import { Databases } from '../data/tree';
import { Empty } from '../components/controls';
import { Icon } from '../components/icons';
import { OpenRestore } from '../components/restore';
import { useQuery } from '../state/query';
import { dialog } from '../state/data_dialog';
import { viewedTime, path } from '../state/route';
import { loadCatalog } from '../state/catalog';
import { may } from '../state/permissions';
import { isLeaderless, isAdmin } from '../state/session';
import { TablePage } from './table';

export default function Data() {
  const catalog = useQuery(
    signal => loadCatalog(viewedTime.value, signal),
    [viewedTime.value, isLeaderless.value],
    viewedTime.value === null ? 20 : 0,
  );
  const [, db, table] = path.value;
  const found = catalog.value?.find(one => one.name === db)?.tables.find(one => one.name === table);
  return (
    <div class={`page full data ${table ? 'open' : ''}`}>
      <Databases catalog={catalog} />
      <div class="content">
        {isLeaderless.value && (
          <p class="note" role="note">
            The cluster has no leader. This is this server's copy, which may be out of date.
          </p>
        )}
        {db && table ? (
          <TablePage
            key={`${db}.${table}`}
            db={db}
            table={table}
            known={found}
            isMissing={catalog.value !== undefined && !found}
          />
        ) : (
          catalog.value &&
          (catalog.value.some(one => one.tables.length) ? (
            <Empty title="Choose a table">
              <p>Its documents, indexes, live changes and settings are shown here.</p>
            </Empty>
          ) : (
            <Empty
              title={
                !isAdmin.value
                  ? 'There are no tables that you may use'
                  : viewedTime.value
                    ? 'There were no tables at that time'
                    : 'There are no tables yet'
              }
            >
              {!viewedTime.value && catalog.value[0] && may('config', catalog.value[0].name) && (
                <button
                  class="button main"
                  onClick={() => {
                    dialog.value = { kind: 'table', db: catalog.value![0]!.name };
                  }}
                >
                  <Icon name="plus" size={16} />
                  Create one in {catalog.value[0].name}
                </button>
              )}
            </Empty>
          ))
        )}
      </div>
      {dialog.value && <DataDialog databases={catalog.value ?? []} />}
      <OpenRestore />
    </div>
  );
}
