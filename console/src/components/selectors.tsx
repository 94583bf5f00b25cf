// The tags of a query, the inputs that select one customer or one request, and what their conditions leave out.
import { useLayoutEffect, useState } from 'preact/hooks';
import { plural } from '../format';
import type { RestoreJob } from '../reql/rows';
import { openBranch } from '../state/branch';
import { query, setParams } from '../state/route';
import { formatTag, problemOf } from '../state/selectors';
import { type Binding, Field, type FieldProps, TextField } from './form';

const SHOWN_ROWS = 20;
const INPUTS = {
  where: ['Rows where', 'Rows, such as tenant_id=t7'],
  tags: ['Tags', 'Tags, such as request=9f31'],
  tables: ['Tables', 'Tables, such as shop.items'],
  user: ['User', 'User'],
} as const;

/** Each tag links to the writes that have it. */
export function Tags({ of: tags = {} }: { of: Record<string, string> | undefined }) {
  const words = Object.entries(tags).map(formatTag).sort();
  return words.length === 0 ? null : (
    <span class="tags">
      {words.map(word => (
        <a
          class="pill"
          key={word}
          href={openBranch === null ? `#/time/writes?${new URLSearchParams({ since: '-7d', tags: word })}` : undefined}
        >
          {word}
        </a>
      ))}
    </span>
  );
}

/** Edits a parameter of the URL, when Enter is pressed or the field is left. */
export function SelectorInput({ name, label }: { name: keyof typeof INPUTS; label?: string }) {
  const applied = query.value.get(name) ?? '';
  const [text, setText] = useState(applied);
  useLayoutEffect(() => setText(applied), [applied]);
  return (
    <Field
      label={label ?? INPUTS[name][0]}
      isBare={!label}
      problem={text.trim() === applied ? problemOf(name, text) : undefined}
    >
      <input
        type="search"
        class="selector"
        spellcheck={false}
        autoCapitalize="off"
        aria-label={INPUTS[name][0]}
        placeholder={INPUTS[name][1]}
        value={text}
        onInput={event => setText(event.currentTarget.value)}
        onChange={event => setParams({ [name]: event.currentTarget.value.trim() || null })}
      />
    </Field>
  );
}

export const WhereField = (props: Binding<string> & FieldProps) => (
  <TextField
    {...props}
    problem={props.problem ?? problemOf('where', props.value)}
    hint="Such as tenant_id=t7 app.tenants:id=t7. A row must meet one condition for its table."
  />
);

function RowList({ title, rows, total }: { title: string; rows: string[]; total: number }) {
  const shown = rows.slice(0, SHOWN_ROWS);
  return total === 0 ? null : (
    <p class="wraps">
      {title}: {shown.join(', ')}
      {total > shown.length && ` and ${plural(total - shown.length, 'more row', 'more rows')}`}.
    </p>
  );
}

export const UntouchedRows = ({ of: report }: { of: RestoreJob }) => (
  <>
    <RowList
      title="Moved"
      rows={report.moved?.map(one => `${one.table} ${JSON.stringify(one.key)}`) ?? []}
      total={report.moved_rows ?? 0}
    />
    <RowList
      title="Refused"
      rows={report.refused?.map(one => `${one.table} ${JSON.stringify(one.key)} (${one.constraint})`) ?? []}
      total={report.refused_rows ?? 0}
    />
  </>
);

/** For reports. A job says this in its warnings. */
export const Uncovered = ({ tables = [] }: { tables: string[] | undefined }) =>
  tables.length === 0 ? null : (
    <p class="muted wraps">
      No condition covers {tables.join(', ')}, since each is for another table or another field.
    </p>
  );
