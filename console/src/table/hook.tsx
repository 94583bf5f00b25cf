// Shows and edits the write hook of a table.
import { useRef, useState } from 'preact/hooks';
import type { FunctionField } from '../explore/code';
import { Confirm, Dialog } from '../components/controls';
import { lazy } from '../components/lazy';
import { type Term, r } from '../reql/terms';

const Code = lazy(() => import('../explore/code'));
const EXAMPLE = `(context, before, after) =>
  r.branch(
    after.eq(null), after, // the document is deleted
    after.merge({changed_at: context('timestamp')})
  )`;

/** Extracts the function from the server's description of a hook. */
const bodyOf = (query: string): string => query.replace(/^setWriteHook\(/, '').replace(/\)$/, '');

export function WriteHook({ db, table, query }: { db: string; table: string; query: string | undefined }) {
  const [isEditing, setEditing] = useState(false);
  const field = useRef<FunctionField>(null);
  const source: Term = r.db(db).table(table);
  return (
    <>
      <header class="row wrap apart">
        <h2>Write hook</h2>
        <div class="row">
          <button class="button" onClick={() => setEditing(true)}>
            {query ? 'Edit' : 'Add a hook'}
          </button>
          {query && (
            <Confirm
              title={`Remove the write hook of ${table}?`}
              action="Remove"
              onAction={writer => writer.write(source.setWriteHook(null))}
            >
              <p>Documents are then stored as they are written.</p>
            </Confirm>
          )}
        </div>
      </header>
      {query ? (
        <pre class="wraps">{bodyOf(query)}</pre>
      ) : (
        <p class="muted">None. A write hook is a function that can change or refuse every write to this table.</p>
      )}
      {isEditing && (
        <Dialog
          title={`Write hook of ${table}`}
          isWide
          action="Save"
          onClose={() => setEditing(false)}
          onAction={async writer => writer.write(source.setWriteHook(await field.current!.read()))}
        >
          <p>
            The function gets the document <code>before</code> and <code>after</code> a write, or null. Its return value
            is stored. <code>r.error('…')</code> refuses the write.
          </p>
          <Code label="Write hook" text={query ? bodyOf(query) : EXAMPLE} field={field} />
        </Dialog>
      )}
    </>
  );
}
