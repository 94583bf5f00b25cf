// The versions of a document with their user and query, and the dialogs that revert or restore one.
import { useRef, useState } from 'preact/hooks';
import { Check } from './form';
import { formatTime } from '../format';
import type { Action, Writer } from '../state/actions';
import { openBranch } from '../state/branch';
import {
  type DocumentRef,
  type FieldChange,
  type Row,
  fieldChanges,
  saveDocument,
  withField,
} from '../state/documents';
import { previewJob } from '../state/jobs';
import { ON_REQUEST, useQuery } from '../state/query';
import type { UndoJob, VersionRow } from '../reql/rows';
import { session, isAdmin } from '../state/session';
import { notify } from '../state/toasts';
import { urlOf } from '../state/writes';
import { Dialog, Pill } from './controls';
import { Changes, FieldList } from './document';
import { Icon } from './icons';
import { ErrorMessage } from './message';
import { useRovingFocus } from './roving_focus';
import { Tags } from './selectors';

export interface Version extends VersionRow {
  row: Row | null;
}

const CHANGES: Record<string, string> = {
  stood: 'already existed',
  created: 'created',
  changed: 'changed',
  deleted: 'deleted',
  'table dropped': 'table dropped',
};

/** A change to revert. field: reverts only this field. */
export interface RevertRequest {
  version: Version;
  field?: FieldChange;
}

function Item({
  version,
  before,
  isNewest,
  isChosen,
  onChoose,
  onRevert,
}: {
  version: Version;
  before: Version | undefined;
  isNewest: boolean;
  isChosen: boolean;
  onChoose: () => void;
  onRevert: ((revert: RevertRequest) => void) | undefined;
}) {
  const { query, change, user } = version;
  const old = before?.row ?? null;
  const mayUndo = isAdmin.value || user === session.value?.user;
  const canRevert =
    onRevert !== undefined && mayUndo && Boolean(query) && ['created', 'changed', 'deleted'].includes(change);
  const revertChange = (field: FieldChange) => (
    <button
      class="back"
      title={`Revert ${field.path.join('.')}`}
      aria-label={`Revert ${field.path.join('.')}`}
      onClick={() => onRevert!({ version, field })}
    >
      <Icon name="undo" size={14} />
    </button>
  );
  return (
    <li data-chosen={isChosen || undefined}>
      <button class="version" aria-pressed={isChosen} onClick={onChoose}>
        <strong>{formatTime(Date.parse(version.time), true)}</strong>
        <span class="muted">
          {isNewest ? 'newest, ' : ''}
          {CHANGES[change] ?? change}
          {user && ` by ${user}`}
        </span>
      </button>
      {version.text && (
        <code class="muted truncate" title={version.text}>
          {version.text}
        </code>
      )}
      <Tags of={version.tags} />
      {version.gap && <Pill>earlier changes may be missing</Pill>}
      {change === 'changed' && before && (
        <FieldList changes={fieldChanges(old, version.row)} limit={isChosen ? 100 : 4} act={onRevert && revertChange} />
      )}
      {(canRevert || query) && (
        <div class="row wrap acts">
          {canRevert && (
            <button class="link" onClick={() => onRevert({ version })}>
              Revert this change
            </button>
          )}
          {query && openBranch === null && <a href={urlOf(query)}>All changes by this query</a>}
        </div>
      )}
    </li>
  );
}

/** Concurrent queries can share a log entry. */
const idOf = ({ log_index: index, query }: Version): string => `${index} ${query}`;

/** versions: newest first. onRevert: undefined if the user cannot write. */
export function Versions({
  versions,
  isCurrent,
  chosen,
  onChoose,
  onRevert,
}: {
  versions: Version[];
  /** The document has no newer ones. */
  isCurrent: boolean;
  chosen: Version | undefined;
  onChoose: (version: Version | undefined) => void;
  onRevert: ((revert: RevertRequest) => void) | undefined;
}) {
  const container = useRef<HTMLUListElement>(null);
  useRovingFocus(container);
  return (
    <ul class="versions" ref={container}>
      {versions.map((version, at) => {
        const isChosen = chosen !== undefined && idOf(version) === idOf(chosen);
        return (
          <Item
            key={idOf(version)}
            version={version}
            before={versions.find((older, position) => position > at && older.table_id === version.table_id)}
            isNewest={at === 0 && isCurrent}
            isChosen={isChosen}
            onChoose={() => onChoose(isChosen ? undefined : version)}
            onRevert={onRevert}
          />
        );
      })}
    </ul>
  );
}

/** Previews and confirms a write to the document. It sets the listed fields, and no others. */
function ConfirmWrite({
  title,
  docRef,
  now,
  next,
  message,
  overwrites = false,
  onClose,
  onDone,
}: {
  title: string;
  docRef: DocumentRef;
  now: Row | null;
  next: Row | null;
  message: string;
  /** The listed fields are set even if they are being written. */
  overwrites?: boolean;
  onClose: () => void;
  onDone: () => void;
}) {
  const write: Action = async writer => {
    const { undo } = await saveDocument(writer, docRef, now, next, { overwrites });
    notify(message, 'Undo', later => undo(later).then(onDone));
    onDone();
  };
  const isAny = JSON.stringify(now) !== JSON.stringify(next);
  return (
    <Dialog title={title} isWide onClose={onClose} onAction={write} action="Apply" isReady={isAny}>
      <p>
        {!isAny
          ? 'There is nothing to revert: the document already has these values, or was deleted.'
          : next === null
            ? 'The document will be deleted, because it did not exist before.'
            : now
              ? 'These fields will change:'
              : 'The document was deleted. It will be restored with these fields:'}
      </p>
      {isAny && next && (
        <div style={{ maxHeight: '50vh', overflow: 'auto' }}>
          <Changes old={now} now={next} limit={200} />
        </div>
      )}
    </Dialog>
  );
}

interface DialogProps {
  docRef: DocumentRef;
  now: Row | null;
  onClose: () => void;
  onDone: () => void;
}

/** Replaces the document with an earlier version. */
export const RestoreVersionDialog = ({ version, ...props }: DialogProps & { version: Version }) => (
  <ConfirmWrite
    {...props}
    title="Restore this version?"
    overwrites
    next={version.row}
    message={`Restored the version of ${formatTime(Date.parse(version.time), true)}.`}
  />
);

/** Reverts one change or one field of it, and keeps later changes. */
export function RevertDialog({ revert, ...props }: DialogProps & { revert: RevertRequest }) {
  const { version, field } = revert;
  if (field === undefined) return <UndoVersion {...props} version={version} />;
  const name = field.path.join('.');
  let next: Row | null;
  try {
    next = props.now && withField(props.now, field.path, field.old);
  } catch (error) {
    return (
      <Dialog title={`${name} cannot be reverted`} onClose={props.onClose}>
        <ErrorMessage error={error as Error} />
      </Dialog>
    );
  }
  return <ConfirmWrite {...props} title={`Revert ${name}?`} next={next} message={`${name} was reverted.`} />;
}

/** Undoes the query of a version in this document only, like `rewinddb undo QUERY --table T --key K`. */
function UndoVersion({ version, docRef, onClose, onDone }: DialogProps & { version: Version }) {
  const [overwrites, setOverwrites] = useState(false);
  const request = {
    queries: [version.query],
    table: `${docRef.db}.${docRef.table}`,
    key: docRef.key,
    overwrite: overwrites ? ['*'] : [],
  };
  const {
    value: plan,
    error,
    isLoading,
  } = useQuery(signal => previewJob<UndoJob>('undos', request, signal), [request], ON_REQUEST);
  const run = (writer: Writer, row: Record<string, unknown>): Promise<UndoJob> =>
    writer.finish<UndoJob>({ table: 'undos', title: 'Undo', row }).finally(onDone);
  const apply: Action = async writer => {
    const { undo, conflicts } = await run(writer, request);
    if (undo === null) throw new Error('Nothing was reverted: the document has changed since the preview.');
    notify(
      conflicts.length ? 'The change was reverted, except for its conflicts.' : 'The change was reverted.',
      'Undo',
      later => run(later, { queries: [undo] }),
    );
  };
  const hasChanges = plan !== undefined && plan.changed + plan.inserted + plan.deleted > 0;
  const pathOf = (field: string): string[] => [field || 'the whole row'];
  return (
    <Dialog
      title={version.user ? `Revert the change by ${version.user}?` : 'Revert this change?'}
      isWide
      onClose={onClose}
      onAction={apply}
      action="Apply"
      isReady={hasChanges && !isLoading}
    >
      <ErrorMessage error={error} />
      {isLoading && <p class="muted">Reading the change and later writes …</p>}
      {plan && (
        <p>
          {!hasChanges
            ? 'There is nothing to revert.'
            : plan.deleted
              ? 'The document will be deleted, because it did not exist before.'
              : plan.inserted
                ? 'The document will be restored.'
                : 'These fields will change:'}
        </p>
      )}
      {plan && (
        <FieldList
          limit={100}
          changes={plan.returned.map(one => ({ path: pathOf(one.field), old: one.now, new: one.then }))}
        />
      )}
      {plan && plan.conflicts.length > 0 && (
        <>
          <p>Conflicts: these values were changed again since, and are kept.</p>
          <FieldList
            changes={plan.conflicts.map(one => ({ path: pathOf(one.field), old: one.before, new: one.now }))}
          />
        </>
      )}
      {(overwrites || Boolean(plan?.conflicts.length)) && (
        <Check value={overwrites} onChange={setOverwrites}>
          Overwrite conflicts with the old values
        </Check>
      )}
    </Dialog>
  );
}
