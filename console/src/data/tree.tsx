// The sidebar of the Data page: databases, tables and dropped tables.
import { useRef, useState } from 'preact/hooks';
import { ErrorMessage, Message } from '../components/message';
import { count } from '../format';
import { Icon } from '../components/icons';
import { Menu } from '../components/menu';
import { useRovingFocus } from '../components/roving_focus';
import type { QueryState } from '../state/query';
import { dialog } from '../state/data_dialog';
import { may } from '../state/permissions';
import { href, viewedTime, path } from '../state/route';
import type { DatabaseName } from '../state/catalog';
import { Undrop, describeDrop, describeOlder, useDropped } from './dropped';

export function Databases({ catalog }: { catalog: QueryState<DatabaseName[]> }) {
  const [text, setText] = useState('');
  const container = useRef<HTMLElement>(null);
  useRovingFocus(container);
  const [, db, table] = path.value;
  const isNow = viewedTime.value === null;
  const databases = catalog.value ?? [];
  const total = databases.reduce((sum, one) => sum + one.tables.length, 0);
  const dropped = useDropped(isNow ? catalog.value : undefined);
  return (
    <nav class="tables" ref={container} aria-label="Databases and tables">
      <div class="row apart">
        <h1>Data</h1>
        {isNow && may('config') && (
          <button
            class="button"
            onClick={() => {
              dialog.value = { kind: 'database' };
            }}
          >
            <Icon name="plus" size={16} />
            Database
          </button>
        )}
      </div>
      {total > 15 && (
        <input
          type="search"
          aria-label="Filter tables"
          placeholder={`Filter ${count(total)} tables`}
          value={text}
          onInput={event => setText(event.currentTarget.value.toLowerCase())}
        />
      )}
      <ErrorMessage error={catalog.error} />
      {databases.map(one => {
        const shown = one.tables.filter(({ name }) => `${one.name}.${name}`.toLowerCase().includes(text));
        return (
          <section key={one.name}>
            <div class="row apart base">
              <h2 class="truncate">{one.name}</h2>
              {isNow && may('config', one.name) && (
                <span class="row">
                  <button
                    class="button plain icon"
                    title={`New table in ${one.name}`}
                    aria-label={`New table in ${one.name}`}
                    onClick={() => {
                      dialog.value = { kind: 'table', db: one.name };
                    }}
                  >
                    <Icon name="plus" size={16} />
                  </button>
                  <Menu label={`Actions for ${one.name}`}>
                    <button
                      onClick={() => {
                        dialog.value = { kind: 'rename', db: one.name };
                      }}
                    >
                      Rename
                    </button>
                    <button
                      class="bad"
                      onClick={() => {
                        dialog.value = { kind: 'drop', db: one.name };
                      }}
                    >
                      Drop
                    </button>
                  </Menu>
                </span>
              )}
            </div>
            <ul>
              {shown.map(({ name, rows }) => (
                <li key={name}>
                  <a
                    href={href(['data', one.name, name])}
                    aria-current={db === one.name && table === name ? 'page' : undefined}
                  >
                    <Icon name="table" size={16} />
                    <span class="grow truncate">{name}</span>
                    {rows !== undefined && <span class="muted">{count(rows)}</span>}
                  </a>
                </li>
              ))}
              {!one.tables.length && <li class="muted none">no tables</li>}
            </ul>
          </section>
        );
      })}
      {dropped.shown.length > 0 && (
        <section>
          <div class="base">
            <h2 class="muted">Dropped</h2>
          </div>
          <ul>
            {dropped.shown.map(drop => (
              <li key={drop.uuid} class="row gone">
                <span class="grow truncate muted" title={drop.table}>
                  {drop.table}
                  <br />
                  <small>{describeDrop(drop)}</small>
                </span>
                <Undrop drop={drop} />
              </li>
            ))}
          </ul>
          {dropped.more > 0 && (
            <div class="muted">
              <Message text={describeOlder(dropped.more)} />
            </div>
          )}
        </section>
      )}
    </nav>
  );
}
