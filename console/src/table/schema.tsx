// Shows, edits and removes the JSON Schema of a table.
import { useState } from 'preact/hooks';
import { Message } from '../components/message';
import { count, formatCompared, formatLine, plural } from '../format';
import { Confirm, Dialog } from '../components/controls';
import { Drawer } from '../components/drawer';
import { JsonArea } from '../components/json_area';
import type { SchemaViolations, ViolatedRule } from '../reql/rows';
import { r, system } from '../reql/terms';
import { WriteRejected, type Writer } from '../state/actions';
import { fetchNow } from '../state/session';
import { parseEdited } from '../state/syntax_error';
import { notifyError } from '../state/toasts';

const EXAMPLE = '{"required": ["name"], "properties": {"name": {"type": "string"}}}';

const FIRST_KEYS = 8;

function Rule({ rule, onOpen }: { rule: ViolatedRule; onOpen: (key: unknown) => void }) {
  const [showsAll, setShowsAll] = useState(false);
  const keys = showsAll ? rule.keys : rule.keys.slice(0, FIRST_KEYS);
  return (
    <li class="stack tight">
      <Message text={`${plural(rule.rows, 'document')}, ${rule.problem}.`} />
      <div class="row wrap">
        {keys.map(key => (
          <button
            type="button"
            class="link mono truncate"
            key={JSON.stringify(key)}
            title={formatCompared(key, undefined)}
            onClick={() => onOpen(key)}
          >
            {formatLine(key)}
          </button>
        ))}
        {keys.length < rule.keys.length ? (
          <button type="button" class="link" onClick={() => setShowsAll(true)}>
            Show more
          </button>
        ) : (
          rule.rows > keys.length && <span class="muted">and {count(rule.rows - keys.length)} more</span>
        )}
      </div>
    </li>
  );
}

function Violations({ found, onOpen }: { found: SchemaViolations; onOpen: (key: unknown) => void }) {
  if (!found.rows) return <p role="status">All documents match now. Save the schema again.</p>;
  const others = found.rows - found.problems.reduce((sum, rule) => sum + rule.rows, 0);
  return (
    <section class="violations stack tight" aria-label="Documents that do not match">
      <p class="bad" role="alert">
        <strong>
          The schema was not saved: {count(found.rows)} of {plural(found.checked, 'document')}{' '}
          {found.rows === 1 ? 'does' : 'do'} not match.
        </strong>{' '}
        Open a document to change or delete it.
      </p>
      <ul class="list">
        {found.problems.map(rule => (
          <Rule key={rule.problem} rule={rule} onOpen={onOpen} />
        ))}
        {others > 0 && <li class="muted">and {plural(others, 'document')} with other problems</li>}
      </ul>
    </section>
  );
}

export function Schema({ db, table, schema }: { db: string; table: string; schema: string | undefined }) {
  const [draft, setDraft] = useState<string>();

  const text = JSON.stringify(JSON.parse(schema ?? EXAMPLE), null, 2);
  const set = (writer: Writer, next: string | null) =>
    writer.write(r.db(db).table(table).config().update({ schema: next }));
  const [refused, setRefused] = useState<{ text: string; found: SchemaViolations }>();
  const [opened, setOpened] = useState<{ key: unknown }>();
  const check = (candidate: string): Promise<SchemaViolations> =>
    fetchNow(system('schema_violations').get([db, table, candidate]).without('id'));
  const save = async (writer: Writer, candidate: string): Promise<boolean> => {
    setRefused(undefined);
    parseEdited(candidate, false);
    try {
      await set(writer, candidate);
      return true;
    } catch (failure) {
      // If the rows are not the cause, the check fails too, and the refusal itself says why.
      const found = failure instanceof WriteRejected ? await check(candidate).catch(() => undefined) : undefined;
      if (!found?.rows) throw failure;
      setRefused({ text: candidate, found });
      return false;
    }
  };
  const checkAgain = (): void => {
    if (refused) check(refused.text).then(found => setRefused({ ...refused, found }), notifyError);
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
            <Confirm title={`Remove the schema of ${table}?`} action="Remove" onAction={writer => set(writer, null)}>
              <p>The table then accepts any document.</p>
            </Confirm>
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
          onClose={() => {
            setDraft(undefined);
            setRefused(undefined);
          }}
          onAction={writer => save(writer, draft)}
        >
          <p>Saving checks all documents, and changes nothing if one does not match.</p>
          <JsonArea label="JSON Schema" text={draft} allowsLiterals={false} onChange={setDraft} />
          {refused && <Violations found={refused.found} onOpen={key => setOpened({ key })} />}
        </Dialog>
      )}
      {opened && (
        <Drawer docRef={{ db, table, key: opened.key }} onClose={() => setOpened(undefined)} onChanged={checkAgain} />
      )}
    </section>
  );
}
