// The tables at one point in time, with actions to browse, restore, branch or export them.
import { useState } from 'preact/hooks';
import { ErrorMessage } from '../components/message';
import { formatTime } from '../format';
import { SelectField, useForm } from '../components/form';
import { ExportDialog } from '../components/export';
import { Icon } from '../components/icons';
import { openRestore } from '../components/restore';
import { iso } from '../components/strip';
import { TimeField } from '../components/timefield';
import { r } from '../reql/terms';
import { useQuery } from '../state/query';
import { href, viewAt } from '../state/route';
import { loadCatalog } from '../state/catalog';
import { type Vault, isUnavailable, serverStatus } from '../state/server';

const shellWord = (text: string): string =>
  /^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", `'\\''`)}'`;

/** The command that writes all tables at a time to a dump archive. */
function exportCommand(vault: Vault, to: string, file: string): string {
  const flags = {
    '--to': to,
    '--vault': vault.url,
    '--vault-key': vault.key_file,
    '--vault-passphrase-file': vault.passphrase_file,
    '--vault-options': vault.options_file,
    '-f': file,
  };
  const words = Object.entries(flags).flatMap(([flag, value]) => (value ? [flag, shellWord(value)] : []));
  return `rewinddb backups export ${words.join(' ')}`;
}

export function PointInTime({ at }: { at: number }) {
  const words = iso(at);
  const { value, error, isLoading } = useQuery(signal => loadCatalog(words, signal), [words]);
  const [exported, setExported] = useState<string>(); // while the dialog is open
  const tables = value?.flatMap(db => db.tables.map(table => `${db.name}.${table.name}`)) ?? [];
  const vault = serverStatus.value?.vaults.find(
    one => !isUnavailable(one) && one.inventory?.ranges.some(range => range.first_ms <= at),
  );
  const form = useForm();
  const day = words.slice(0, 10);
  return (
    <section class="card stack tight">
      <header class="row wrap">
        <h2>{formatTime(at, true)}</h2>
        <div {...form.props}>
          <TimeField label="Exact time" isBare required value={at} onChange={ms => viewAt(iso(ms!))} />
        </div>
      </header>
      <div class="row wrap" inert={!form.isValid}>
        <a class="button main" href={href(['data'])} onClick={() => viewAt(words)}>
          <Icon name="data" size={16} />
          Browse
        </a>
        <button class="button" onClick={() => openRestore({ to: words })}>
          <Icon name="undo" size={16} />
          Restore …
        </button>
        <a class="button" href={href(['branches'], { new: '' })}>
          <Icon name="branches" size={16} />
          Branch …
        </a>
        <button class="button" disabled={!tables.length} onClick={() => setExported(tables[0])}>
          <Icon name="down" size={16} />
          Export …
        </button>
      </div>
      {exported !== undefined && (
        <ExportDialog
          name={`${exported}-${day}`}
          rows={() => r.db(exported.split('.')[0]).table(exported.split('.')[1])}
          onClose={() => setExported(undefined)}
        >
          <SelectField
            label={`Table as of ${formatTime(at, true)}`}
            options={tables}
            value={exported}
            onChange={setExported}
          />
          {vault && (
            <details>
              <summary>All tables as a dump archive</summary>
              <p class="muted">Run this on the server:</p>
              <pre class="wraps">{exportCommand(vault, words, `${day}.tar.gz`)}</pre>
            </details>
          )}
        </ExportDialog>
      )}
      <ErrorMessage error={error} />
      {isLoading && <p class="muted">Loading the tables …</p>}
      {value && (
        <div class="row wrap">
          {value.flatMap(db =>
            db.tables.map(table => (
              <a class="pill past shrinks" key={`${db.name}.${table.name}`} href={href(['data', db.name, table.name])}>
                <span class="truncate">
                  {db.name}.{table.name}
                </span>
              </a>
            )),
          )}
          {!value.some(db => db.tables.length) && <span class="muted">There were no tables.</span>}
        </div>
      )}
    </section>
  );
}
