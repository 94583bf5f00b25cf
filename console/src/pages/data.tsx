import { DataDialog } from '../data/dialogs';
import { Databases } from '../data/tree';
import { Empty } from '../components/controls';
import { Icon } from '../components/icons';
import { useQuery } from '../state/query';
import { dialog } from '../state/data_dialog';
import { viewedTime, path } from '../state/route';
import { loadCatalog } from '../state/catalog';
import { mayCreateDatabases } from '../state/permissions';
import { isAdmin } from '../state/server';
import { isLeaderless } from '../state/session';
import { TablePage } from './table';

export default function Data() {
  const catalog = useQuery(
    signal => loadCatalog(viewedTime.value === null, signal),
    [viewedTime.value, isLeaderless.value],
    // For other users, it takes a query for each table.
    viewedTime.value === null && isAdmin.value ? 20 : 0,
  );
  const known = catalog.value?.[0]?.name;
  const { value: canCreate = isAdmin.value } = useQuery(
    async signal => isAdmin.value || (known !== undefined && (await mayCreateDatabases(known, signal))),
    [known, isAdmin.value],
  );
  const [, db, table] = path.value;
  const found = catalog.value?.find(one => one.name === db)?.tables.find(one => one.name === table);
  return (
    <div class={`page full data ${table ? 'open' : ''}`}>
      <Databases catalog={catalog} canCreate={canCreate} />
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
            <Empty title={viewedTime.value ? 'There were no tables at that time' : 'There are no tables yet'}>
              {!viewedTime.value && catalog.value[0]?.canConfigure && (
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
      <DataDialog databases={catalog.value ?? []} />
    </div>
  );
}
