// The databases and tables that there are, and those that were dropped.
import { useRef, useState } from 'preact/hooks';
import { count, when } from '../format';
import { Trouble } from '../parts/controls';
import { Icon } from '../parts/icons';
import { Menu } from '../parts/menu';
import { useOneStop } from '../parts/stops';
import type { Asked } from '../state/asked';
import { asking } from '../state/asking';
import { href, moment, path } from '../state/moment';
import type { DatabaseName } from '../state/names';
import { goneTables, undrop } from './undrop';

export function Databases({ asked, canCreate }: { asked: Asked<DatabaseName[]>; canCreate: boolean }) {
  const [text, setText] = useState('');
  const place = useRef<HTMLElement>(null);
  useOneStop(place);
  const [, db, table] = path.value;
  const isNow = moment.value === null;
  const databases = asked.value ?? [];
  const total = databases.reduce((sum, one) => sum + one.tables.length, 0);
  const gone = isNow ? goneTables(asked.value) : [];
  return (
    <nav class="tables" ref={place} aria-label="Databases and tables">
      <div class="row apart">
        <h1>Data</h1>
        {isNow && canCreate && (
          <button
            class="button"
            onClick={() => {
              asking.value = { kind: 'database' };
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
      <Trouble error={asked.error} />
      {databases.map(one => {
        const shown = one.tables.filter(({ name }) => `${one.name}.${name}`.toLowerCase().includes(text));
        return (
          <section key={one.name}>
            <div class="row apart base">
              <h2 class="cut">{one.name}</h2>
              {isNow && one.canConfigure && (
                <span class="row">
                  <button
                    class="button plain icon"
                    title={`New table in ${one.name}`}
                    aria-label={`New table in ${one.name}`}
                    onClick={() => {
                      asking.value = { kind: 'table', db: one.name };
                    }}
                  >
                    <Icon name="plus" size={16} />
                  </button>
                  <Menu label={`More on ${one.name}`}>
                    <button
                      onClick={() => {
                        asking.value = { kind: 'rename', db: one.name };
                      }}
                    >
                      Rename
                    </button>
                    <button
                      class="bad"
                      onClick={() => {
                        asking.value = { kind: 'drop', db: one.name };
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
                    <span class="grow cut">{name}</span>
                    {rows !== undefined && <span class="quiet">{count(rows)}</span>}
                  </a>
                </li>
              ))}
              {!one.tables.length && <li class="quiet none">no tables</li>}
            </ul>
          </section>
        );
      })}
      {gone.length > 0 && (
        <section>
          <div class="base">
            <h2 class="quiet">Dropped</h2>
          </div>
          <ul>
            {gone.slice(0, 20).map(drop => (
              <li key={drop.uuid} class="row gone">
                <span class="grow cut quiet" title={`dropped ${when(Date.parse(drop.time), true)}`}>
                  {drop.table}
                  <br />
                  <small>{when(Date.parse(drop.time))}</small>
                </span>
                <button class="button" onClick={() => void undrop(drop.table, asked.reload, drop.log_index)}>
                  <Icon name="undo" size={16} />
                  Undrop
                </button>
              </li>
            ))}
          </ul>
        </section>
      )}
    </nav>
  );
}
