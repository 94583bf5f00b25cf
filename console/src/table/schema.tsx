// Shows, edits and removes the JSON Schema of a table.
import { useState } from 'preact/hooks';
import { Dialog } from '../components/controls';
import { r } from '../reql/terms';
import { write } from '../state/session';

const EXAMPLE = '{"required": ["name"], "properties": {"name": {"type": "string"}}}';

export function Schema({
  db,
  table,
  schema,
  onChanged,
}: {
  db: string;
  table: string;
  schema: string | undefined;
  onChanged: () => void;
}) {
  const [draft, setDraft] = useState<string>();
  const [isRemoving, setRemoving] = useState(false);
  const text = JSON.stringify(JSON.parse(schema ?? EXAMPLE), null, 2);
  const set = async (next: string | null): Promise<void> => {
    await write(r.db(db).table(table).config().update({ schema: next }));
    onChanged();
  };
  return (
    <section class="card c12 stack" aria-label="Schema">
      <header class="row wrap apart">
        <h2>Schema</h2>
        <div class="row">
          <button class="button" onClick={() => setDraft(text)}>
            {schema ? 'Edit' : 'Add a schema'}
          </button>
          {schema && (
            <button class="button plain danger" onClick={() => setRemoving(true)}>
              Remove
            </button>
          )}
        </div>
      </header>
      {schema ? (
        <pre class="wraps">{text}</pre>
      ) : (
        <p class="muted">None. With a JSON Schema, the table refuses documents that do not match it.</p>
      )}
      {draft !== undefined && (
        <Dialog
          title={`Schema of ${table}`}
          isWide
          action="Save"
          onClose={() => setDraft(undefined)}
          onAction={() => set(draft)}
        >
          <p>Saving checks all documents, and changes nothing if one does not match.</p>
          <textarea
            class="code"
            aria-label="JSON Schema"
            autoFocus
            spellcheck={false}
            value={draft}
            onInput={event => setDraft(event.currentTarget.value)}
          />
        </Dialog>
      )}
      {isRemoving && (
        <Dialog
          title={`Remove the schema of ${table}?`}
          isDestructive
          action="Remove"
          onClose={() => setRemoving(false)}
          onAction={() => set(null)}
        >
          <p>The table then accepts any document.</p>
        </Dialog>
      )}
    </section>
  );
}
