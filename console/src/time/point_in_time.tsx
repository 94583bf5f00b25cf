// The tables at one point in time, with actions to browse, restore, branch or export them.
import { useState } from 'preact/hooks';
import { formatTime } from '../format';
import { ErrorMessage } from '../components/controls';
import { Icon } from '../components/icons';
import type { RestoreRequest } from '../components/restore';
import { iso } from '../components/strip';
import { TimeInput } from '../components/timefield';
import { useQuery } from '../state/query';
import { href, viewAt } from '../state/route';
import { loadCatalog } from '../state/catalog';
import { serverStatus } from '../state/server';

export function PointInTime({ at, onRestore }: { at: number; onRestore: (requested: RestoreRequest) => void }) {
  const words = iso(at);
  const { value, error, isLoading } = useQuery(signal => loadCatalog(false, signal), [words]);
  const [isExporting, setExporting] = useState(false);
  const vault = serverStatus.value?.vaults[0];
  return (
    <section class="card">
      <header class="row wrap">
        <h2 class="grow">{formatTime(at, true)}</h2>
        <TimeInput
          label="Exact time"
          value={at}
          onChange={ms => {
            if (ms !== null) viewAt(iso(ms));
          }}
        />
      </header>
      <div class="row wrap">
        <a class="button main" href={href(['data'])} onClick={() => viewAt(words)}>
          <Icon name="data" size={16} />
          Browse
        </a>
        <button class="button" onClick={() => onRestore({ to: words, names: [] })}>
          <Icon name="undo" size={16} />
          Restore …
        </button>
        <a class="button" href={href(['branches'], { new: '' })}>
          <Icon name="branches" size={16} />
          Branch …
        </a>
        <button class="button" aria-expanded={isExporting} onClick={() => setExporting(!isExporting)}>
          <Icon name="down" size={16} />
          Export
        </button>
      </div>
      {isExporting && (
        <pre style={{ marginTop: '12px', whiteSpace: 'pre-wrap' }}>
          rewinddb backups export --to {words} --vault {vault?.url ?? 'URL'} -f {words.slice(0, 10)}.tar.gz
        </pre>
      )}
      <ErrorMessage error={error} />
      {isLoading && (
        <p class="muted" style={{ marginTop: '12px' }}>
          Loading the tables …
        </p>
      )}
      {value && (
        <div class="row wrap" style={{ marginTop: '12px' }}>
          {value.flatMap(db =>
            db.tables.map(table => (
              <a class="pill past" key={`${db.name}.${table.name}`} href={href(['data', db.name, table.name])}>
                {db.name}.{table.name}
              </a>
            )),
          )}
          {!value.some(db => db.tables.length) && <span class="muted">There were no tables.</span>}
        </div>
      )}
    </section>
  );
}
