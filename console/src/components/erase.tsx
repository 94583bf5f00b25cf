// Dialog that erases rows with all their earlier versions, after a preview.

import type { ErasureJob } from '../reql/rows';
import { openBranch } from '../state/branch';
import { parseDocument } from '../state/document_text';
import { previewJob } from '../state/jobs';
import { ON_REQUEST, useQuery } from '../state/query';
import { whereOf } from '../state/selectors';
import { isAdmin } from '../state/session';
import { Dialog } from './controls';
import { Check, Choice, Field, TextField, useFields } from './form';
import { ErasureReport } from './erasure_report';
import { ErrorMessage } from './message';
import { Omissions } from './outcomes';
import { WhereField } from './selectors';

export const canErase = (): boolean => isAdmin.value && openBranch === null;

/** A key is JSON, or else a string, as on the command line. */
function keyOf(line: string): unknown {
  try {
    return parseDocument(line);
  } catch {
    return line;
  }
}

interface Props {
  /** "db.table" */
  table: string;
  /** The keys to erase. By default, the user enters them. */
  keys?: unknown[];
  onClose: () => void;
  onStarted?: () => void;
}

export function EraseDialog({ table, keys: given, onClose, onStarted }: Props) {
  const [{ keys: text, copies, purge, confirm, by, where }, bind] = useFields({
    keys: '',
    copies: true,
    purge: false,
    confirm: '',
    by: 'keys' as 'keys' | 'table' | 'database',
    where: '',
  });
  const scope = by === 'database' ? table.split('.')[0]! : table;
  const keys =
    given ??
    (by === 'keys' ? text : '')
      .split('\n')
      .map(line => line.trim())
      .filter(Boolean)
      .map(keyOf);
  const request = { table: scope, ...(by === 'keys' ? { keys } : whereOf(where)), copies, purge };
  const hasSelection = keys.length > 0 || 'where' in request;
  const {
    value: preview,
    error,
    isLoading,
  } = useQuery(
    async signal => (hasSelection ? previewJob<ErasureJob>('erasures', request, signal) : undefined),
    [request],
    ON_REQUEST,
  );
  return (
    <Dialog
      title={`Erase from ${scope}?`}
      action="Erase"
      isDestructive
      isReady={preview !== undefined && confirm === scope}
      onClose={onClose}
      onAction={writer =>
        writer.start({ table: 'erasures', title: `Erasure from ${scope}`, row: request }).then(onStarted)
      }
    >
      <p>This deletes the rows with all their earlier versions. No undo or restore returns them.</p>
      {!given && (
        <Choice
          label="Selection"
          {...bind('by')}
          options={[
            ['keys', 'By key'],
            ['table', 'By field'],
            ['database', 'In all tables'],
          ]}
        />
      )}
      {by !== 'keys' && <WhereField label="Rows where" {...bind('where')} />}
      {!given && by === 'keys' && (
        <Field label="Primary keys" hint={'One per line. 42 is a number, and "42" is a string.'}>
          <textarea
            name="keys"
            autoFocus
            rows={3}
            value={text}
            onInput={event => bind('keys').onChange(event.currentTarget.value)}
          />
        </Field>
      )}
      <Check {...bind('copies')}>
        Also in copies that restores and undos made of {by === 'database' ? 'these tables' : 'this table'}
      </Check>
      <Check
        {...bind('purge')}
        onChange={isOn => {
          bind('purge').onChange(isOn);
          bind('confirm').onChange('');
        }}
      >
        Purge the bytes now, with the history of all tables
      </Check>
      {hasSelection && (
        <div class="card preview" aria-live="polite">
          <h3>Preview</h3>
          {isLoading && <p class="muted">Reading the history …</p>}
          <ErrorMessage error={error} />
          {preview && <ErasureReport job={preview} keys={keys} />}
          {preview && <Omissions job={preview} />}
        </div>
      )}
      <TextField label={`Type ${scope} to confirm`} {...bind('confirm')} />
    </Dialog>
  );
}
