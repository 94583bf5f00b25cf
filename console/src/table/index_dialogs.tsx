// Dialogs that create an index or make one unique. If it has duplicates, their documents can be opened from there.
import { useRef, useState } from 'preact/hooks';
import { Dialog } from '../components/controls';
import { Drawer } from '../components/drawer';
import { Check, Choice, TextField, useFields } from '../components/form';
import { lazy } from '../components/lazy';
import { Message } from '../components/message';
import type { FunctionField } from '../explore/code';
import { type Term, r } from '../reql/terms';
import type { Action } from '../state/actions';
import type { IndexStatus } from './index_status';

const Code = lazy(() => import('../explore/code'));
const DUPLICATE = /^(.*) in the rows (.*) and (.*)$/;

interface Props {
  db: string;
  table: string;
  onClose: () => void;
}

function KeyLink({ text, onOpen }: { text: string; onOpen: (opened: { key: unknown }) => void }) {
  try {
    const key: unknown = JSON.parse(text);
    return (
      <button type="button" class="link mono" onClick={() => onOpen({ key })}>
        {text}
      </button>
    );
  } catch {
    return <code>{text}</code>; // the server has shortened a long key
  }
}

/** A dialog whose action may be refused because of duplicates. */
function UniqueDialog({
  db,
  table,
  onAction,
  children,
  ...dialog
}: Props & Parameters<typeof Dialog>[0] & { onAction: Action }) {
  const [[problem, ...examples], setRefusal] = useState<string[]>([]);
  const [opened, setOpened] = useState<{ key: unknown }>();
  const act: Action = async writer => {
    setRefusal([]);
    try {
      return await onAction(writer);
    } catch (error) {
      const lines = (error as Error).message.split('\n');
      if (lines.length < 2 || !lines.slice(1).every(line => DUPLICATE.test(line))) throw error;
      setRefusal(lines);
      return false;
    }
  };
  return (
    <>
      <Dialog {...dialog} onAction={act}>
        {children}
        {problem && (
          <section class="violations stack tight" role="alert">
            <div class="bad">
              <Message text={problem} />
            </div>
            {examples
              .map(line => DUPLICATE.exec(line)!)
              .map(([line, value, first, second]) => (
                <p class="wraps" key={line}>
                  <code>{value}</code> in the rows <KeyLink text={first!} onOpen={setOpened} /> and{' '}
                  <KeyLink text={second!} onOpen={setOpened} />
                </p>
              ))}
            <p class="muted">Open a document to change or delete it.</p>
          </section>
        )}
      </Dialog>
      {opened && <Drawer docRef={{ db, table, key: opened.key }} onClose={() => setOpened(undefined)} />}
    </>
  );
}

export function NewIndex(props: Props) {
  const [{ name, by, field, multi, geo, unique }, bind] = useFields({
    name: '',
    by: 'field' as 'field' | 'function',
    field: '',
    multi: false,
    geo: false,
    unique: false,
  });
  const written = useRef<FunctionField>(null);
  const create: Action = async writer => {
    const path = (field || name).split('.');
    const ofField =
      path.length === 1 && path[0] === name ? [] : [(row: Term) => path.reduce((part, one) => part(one), row)];
    const definition = by === 'function' ? [await written.current!.read()] : ofField;
    const options = { multi, geo, ...(unique && { unique }) };
    await writer.write(
      r
        .db(props.db)
        .table(props.table)
        .indexCreate(name, ...definition, options),
    );
  };
  return (
    <UniqueDialog {...props} title={`New index on ${props.table}`} action="Create" onAction={create}>
      <TextField label="Name" autoFocus required {...bind('name')} />
      <Choice
        label="Indexed value"
        options={[
          ['field', 'A field'],
          ['function', 'A function'],
        ]}
        {...bind('by')}
      />
      {by === 'field' ? (
        <TextField
          label="Field"
          hint="Write a.b for the field b of the object a. Leave empty to use the name of the index."
          placeholder={name}
          {...bind('field')}
        />
      ) : (
        <Code label="Function of the index" text="row => [row('name'), row('age')]" field={written} />
      )}
      <Check {...bind('multi')}>Multi: index each element of an array</Check>
      <Check {...bind('geo')}>Geospatial: index geometry</Check>
      <Check {...bind('unique')}>Unique: refuse a value that another document has</Check>
    </UniqueDialog>
  );
}

export function ToggleUnique({ index: { index, unique }, ...props }: Props & { index: IndexStatus }) {
  const toggled = (config: Term) => {
    const names = config('unique_indexes').default([]);
    return { unique_indexes: unique ? names.setDifference([index]) : names.setInsert(index) };
  };
  return (
    <UniqueDialog
      {...props}
      title={unique ? `Allow duplicates in ${index}?` : `Make ${index} unique?`}
      action={unique ? 'Allow' : 'Make unique'}
      onAction={writer => writer.write(r.db(props.db).table(props.table).config().update(toggled))}
    >
      <p>
        {unique
          ? 'The index stays, and writes are no longer checked.'
          : 'All documents are checked first. This fails if two of them have the same value.'}
      </p>
    </UniqueDialog>
  );
}
