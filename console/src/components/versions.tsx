// The versions of a document with their user and query, and the dialogs that revert or restore one.
import { useRef } from 'preact/hooks';
import { formatTime } from '../format';
import { type DocumentRef, type Row, replaceIfUnchanged } from '../state/documents';
import { withoutChange } from '../state/revert';
import { urlOf, labelOf } from '../state/writes';
import { Dialog, Pill, notify, notifyError } from './controls';
import { Changes, type FieldChange, FieldList, fieldChanges } from './document';
import { Icon } from './icons';
import { useRovingFocus } from './roving_focus';

/** query: the ID of the query that wrote this version; null if it is unknown. */
export interface Version {
  log_index: number;
  time: string;
  change: string;
  row: Row | null;
  gap: boolean;
  query?: string | null;
  user?: string;
  address?: string;
  text?: string;
}

const CHANGES: Record<string, string> = {
  stood: 'already existed',
  created: 'created',
  changed: 'changed',
  deleted: 'deleted',
  'table dropped': 'table dropped',
};

/** A change to revert. before: the previous row, or null if there was none. field: reverts only this field. */
export interface RevertRequest {
  version: Version;
  before: Row | null;
  /** The rows of all later versions. */
  later: (Row | null)[];
  field?: string[] | undefined;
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
  onRevert: ((revert: Omit<RevertRequest, 'later'>) => void) | undefined;
}) {
  const { query, change, user } = version;
  const old = before?.row ?? null;
  const canRevert = onRevert !== undefined && (change === 'changed' || change === 'deleted');
  const revertChange = ({ path }: FieldChange) => (
    <button
      class="back"
      title={`Revert ${path.join('.')}`}
      aria-label={`Revert ${path.join('.')}`}
      onClick={() => onRevert!({ version, before: old, field: path })}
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
      {version.gap && <Pill>earlier changes may be missing</Pill>}
      {change === 'changed' && before && (
        <FieldList changes={fieldChanges(old, version.row)} limit={isChosen ? 100 : 4} act={onRevert && revertChange} />
      )}
      {(canRevert || query) && (
        <div class="row wrap acts">
          {canRevert && (
            <button class="link" onClick={() => onRevert({ version, before: old })}>
              Revert this change
            </button>
          )}
          {query && <a href={urlOf(query)}>All changes by this query</a>}
        </div>
      )}
    </li>
  );
}

/** onRevert: undefined if the user cannot write. */
export function Versions({
  versions,
  chosen,
  onChoose,
  onRevert,
}: {
  versions: Version[];
  chosen: Version | undefined;
  onChoose: (version: Version | undefined) => void;
  onRevert: ((revert: RevertRequest) => void) | undefined;
}) {
  const container = useRef<HTMLUListElement>(null);
  useRovingFocus(container);
  const newestFirst = [...versions].reverse();
  return (
    <ul class="versions" ref={container}>
      {newestFirst.map((version, at) => {
        const isChosen = version.log_index === chosen?.log_index;
        return (
          <Item
            key={version.log_index}
            version={version}
            before={newestFirst[at + 1]}
            isNewest={at === 0}
            isChosen={isChosen}
            onChoose={() => onChoose(isChosen ? undefined : version)}
            onRevert={
              onRevert && (revert => onRevert({ ...revert, later: newestFirst.slice(0, at).map(one => one.row) }))
            }
          />
        );
      })}
    </ul>
  );
}

/** Previews and confirms a write to the document. kept: fields that are not reverted because they changed again. */
function ConfirmWrite({
  title,
  docRef,
  now,
  next,
  kept = [],
  message,
  onClose,
  onDone,
}: {
  title: string;
  docRef: DocumentRef;
  now: Row | null;
  next: Row | null;
  kept?: FieldChange[];
  message: string;
  onClose: () => void;
  onDone: () => void;
}) {
  const write = async (): Promise<void> => {
    const written = await replaceIfUnchanged(docRef, now, next);
    notify(message, 'Undo', () => {
      replaceIfUnchanged(docRef, written, now).then(onDone, notifyError);
    });
    onDone();
  };
  const isAny = JSON.stringify(now) !== JSON.stringify(next);
  return (
    <Dialog title={title} isWide onClose={onClose} onAction={write} action="Apply" isReady={isAny}>
      <p>
        {!isAny
          ? 'There is nothing to revert: the document already has these values, or was changed again since.'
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
      {kept.length > 0 && (
        <>
          <p>Conflicts: these fields were changed again since, and keep their current values.</p>
          <FieldList changes={kept} />
        </>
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
    next={version.row}
    message={`Restored the version of ${formatTime(Date.parse(version.time), true)}.`}
  />
);

/** Reverts one change, or one field of it, and keeps later changes. */
export function RevertDialog({ revert, ...props }: DialogProps & { revert: RevertRequest }) {
  const { version, before, later, field } = revert;
  const { next, kept } = withoutChange(before, version.row, later, props.now, field);
  const whose = version.user ? `the change by ${labelOf(version.user)}` : 'this change';
  return (
    <ConfirmWrite
      {...props}
      title={field ? `Revert ${field.join('.')}?` : `Revert ${whose}?`}
      next={next}
      kept={kept}
      message={field ? `${field.join('.')} was reverted.` : 'The change was reverted.'}
    />
  );
}
