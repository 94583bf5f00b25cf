// The side panel of one document: its contents, an editor, and its versions.
import { useRef, useState } from 'preact/hooks';
import { formatTime, plural } from '../format';
import type { DocumentHistory } from '../reql/rows';
import { type Action, useAction } from '../state/actions';
import { ON_REQUEST, useQuery } from '../state/query';
import { ConcurrentChange, type DocumentRef, type Row, isRow, saveDocument, termOf } from '../state/documents';
import { formatDocument } from '../state/document_text';
import { parseEdited } from '../state/syntax_error';
import { useFeed } from '../state/feed';
import { viewedTime } from '../state/route';
import { may } from '../state/permissions';
import { fetchViewed, isPermissionError } from '../state/session';
import { notify } from '../state/toasts';
import { useUnsaved } from '../state/unsaved';
import { Dialog, DiscardPrompt, Pill } from './controls';
import { SearchProgress, search } from './log_search';
import { Changes, Tree } from './document';
import { DocumentEditor } from './document_editor';
import { EraseDialog, canErase } from './erase';
import { Gaps } from './gaps';
import { Icon } from './icons';
import { ErrorMessage, Message } from './message';
import { Toasts, useModal } from './toasts';
import { RestoreVersionDialog, RevertDialog, type Version, Versions, type RevertRequest } from './versions';

const FIRST_VERSIONS = 25;
const MAX_GROWN_VERSIONS = 1000; // without a request for older ones
const MAX_VERSIONS = 100_000;
/** After this many changes, the list of versions stands still, so that one of a busy document can be clicked. */
const FOLLOWED_CHANGES = 3;

/** A document's versions. Loading them again adds the newer ones to those that are listed. */
function useVersions({ db, table, key }: DocumentRef) {
  const now = useRef({ limit: FIRST_VERSIONS, isLocal: true, changes: 0 }).current; // opening does not search the vaults
  const [unlisted, setUnlisted] = useState(0);
  const isAllowed = may('history', db, table);
  const past = useQuery(
    async signal => {
      const options = { limit: Math.min(now.limit, MAX_VERSIONS), local: now.isLocal };
      setUnlisted(0);
      return isAllowed ? search<DocumentHistory>('history', [db, table, key, options], signal) : undefined;
    },
    [db, table, key, isAllowed],
    ON_REQUEST,
  );
  const noteChanges = (changes: number): void => {
    now.limit = Math.max(now.limit, Math.min(now.limit + changes, MAX_GROWN_VERSIONS));
    now.changes += changes;
    if (now.changes <= FOLLOWED_CHANGES) past.reload();
    else setUnlisted(old => old + changes);
  };
  const showNewer = (): void => {
    now.changes = 0;
    past.reload();
  };
  const showOlder = (): void => {
    Object.assign(now, { limit: 4 * now.limit, isLocal: false });
    past.reload();
  };
  const hasOlder = Boolean(past.value?.more) && now.limit < MAX_VERSIONS;
  return { ...past, isAllowed, unlisted, hasOlder, noteChanges, showNewer, showOlder };
}

/** The edited text, and the document from which the edit started. */
interface Draft {
  text: string;
  original: string;
  seen: Row;
}

function Conflict({ draft, failure, onDiscard }: { draft: Draft; failure: ConcurrentChange; onDiscard: () => void }) {
  return (
    <div class="error wide" role="alert">
      <Icon name="warning" />
      <div class="grow stack tight">
        <p>{failure.message}</p>
        {failure.now && <Changes old={draft.seen} now={failure.now} />}
        <p>Save again to write your values anyway, or discard your edit.</p>
        <button class="button" style={{ alignSelf: 'start' }} onClick={onDiscard}>
          Discard my edit
        </button>
      </div>
    </div>
  );
}

export function Drawer({
  docRef,
  onClose,
  onChanged,
}: {
  docRef: DocumentRef;
  onClose: () => void;
  /** For views that an action does not load again by itself. */
  onChanged?: () => void;
}) {
  const dialog = useRef<HTMLDialogElement>(null);
  const [chosen, setChosen] = useState<Version>();
  const [draft, setDraft] = useState<Draft>();
  const [failure, setFailure] = useState<Error>();
  const saving = useAction(setFailure);
  const [isRestoring, setRestoring] = useState(false);
  const [revert, setRevert] = useState<RevertRequest>();
  const [isDeleting, setDeleting] = useState(false);
  const [isErasing, setErasing] = useState(false);
  const canWrite = may('write', docRef.db, docRef.table);
  const [leave, setLeave] = useState<() => void>();
  const {
    value: now,
    error,
    reload,
  } = useQuery(signal => fetchViewed<Row | null>(termOf(docRef), {}, signal), [docRef, viewedTime.value]);
  const isPast = viewedTime.value !== null;
  const past = useVersions(docRef);
  // The feed also reports that it has opened, so no change is missed.
  const interruption = useFeed(
    () => termOf(docRef).changes(),
    JSON.stringify(docRef),
    !isPast,
    changes => {
      reload();
      past.noteChanges(changes.length);
    },
  );
  useModal(dialog);
  const changed = (): void => {
    setChosen(undefined);
    setDraft(undefined);
    setFailure(undefined);
    past.showNewer();
    onChanged?.();
  };
  const save: Action = async writer => {
    const conflict = failure instanceof ConcurrentChange ? failure : undefined;
    setFailure(undefined);
    const edited = parseEdited(draft!.text, true);
    if (!isRow(edited)) throw new Error('A document is an object in { }. To delete it, cancel and press Delete.');
    const seen = conflict?.now === null ? null : draft!.seen;
    if (isUnsaved || conflict) await saveDocument(writer, docRef, seen, edited, { overwrites: conflict !== undefined });
    changed();
  };
  const remove: Action = async writer => {
    const { undo } = await saveDocument(writer, docRef, now!, null);
    notify('The document was deleted.', 'Undo', later => undo(later).then(changed));
    changed();
  };
  const isUnsaved = draft !== undefined && draft.text !== draft.original;
  const edit = (seen: Row): void => {
    const text = formatDocument(seen);
    setDraft({ text, original: text, seen });
  };
  const stopEditing = (): void => {
    setDraft(undefined);
    setFailure(undefined);
    setLeave(undefined);
  };
  /** Ends editing and calls `next`, after a confirmation if there are unsaved changes. */
  const leaving = (next: () => void): void => {
    const done = (): void => {
      stopEditing();
      next();
    };
    if (isUnsaved) setLeave(() => done);
    else done();
  };
  useUnsaved(isUnsaved, next => leaving(() => setTimeout(next)));
  const shown = chosen ? chosen.row : now;
  const absence =
    chosen || isPast
      ? 'This document did not exist at that time.'
      : past.value?.versions.length
        ? 'This document is deleted.'
        : 'There is no document with this key.';
  return (
    <dialog
      class="drawer"
      ref={dialog}
      onClose={event => {
        if (event.target === dialog.current) onClose();
      }}
      onKeyDown={event => {
        if (event.key !== 'Escape' || event.defaultPrevented || draft === undefined) return;
        event.preventDefault(); // Escape ends editing before it closes the panel
        if (leave) setLeave(undefined);
        else leaving(() => undefined);
      }}
      aria-label="Document"
    >
      <header>
        <div class="grow">
          <h2 class="id">{JSON.stringify(docRef.key)}</h2>
          <span class="muted">
            {docRef.db}.{docRef.table}
          </span>
        </div>
        {chosen && <Pill tone="past">as of {formatTime(Date.parse(chosen.time), true)}</Pill>}
        <button class="button plain icon" aria-label="Close" onClick={() => leaving(() => dialog.current?.close())}>
          <Icon name="close" />
        </button>
      </header>
      <div class="halves">
        <section class="half" aria-label="Document">
          {draft && failure instanceof ConcurrentChange ? (
            <Conflict draft={draft} failure={failure} onDiscard={changed} />
          ) : (
            <ErrorMessage error={error ?? failure ?? interruption} />
          )}
          {draft !== undefined ? (
            <DocumentEditor text={draft.text} onChange={text => setDraft({ ...draft, text })} />
          ) : shown ? (
            <Tree value={shown} />
          ) : (
            shown === null && <p class="muted">{absence}</p>
          )}
        </section>
        <section class="half" aria-label="Versions">
          <div class="row apart">
            <h3>Versions</h3>
            {past.unlisted > 0 && (
              <button class="link" onClick={past.showNewer}>
                Show {plural(past.unlisted, 'newer version')}
              </button>
            )}
          </div>
          {!past.isAllowed && <p class="muted">They are shown to users with the history permission.</p>}
          {past.isLoading && !past.value && <p class="muted">Reading earlier versions …</p>}
          <SearchProgress table="history" />
          {isPermissionError(past.error) ? (
            <div class="muted">
              <Message text={past.error!.message} />
            </div>
          ) : (
            <ErrorMessage error={past.error} />
          )}
          {past.value?.restricted && <p class="muted">Your permissions hide a part of this table’s past.</p>}
          <Gaps gaps={past.value?.not_in_step} />
          {past.value && (
            <Versions
              versions={past.value.versions as Version[]}
              isCurrent={past.unlisted === 0}
              chosen={chosen}
              onChoose={version => leaving(() => setChosen(version))}
              onRevert={isPast || !canWrite ? undefined : one => leaving(() => setRevert(one))}
            />
          )}
          {past.hasOlder && (
            <button class="button" disabled={past.isLoading} onClick={past.showOlder}>
              Show older versions
            </button>
          )}
        </section>
      </div>
      {leave ? (
        <DiscardPrompt onStay={() => setLeave(undefined)} onLeave={leave} />
      ) : (
        <footer>
          {draft === undefined && !isPast && canErase() && (
            <button class="button plain danger" style={{ marginRight: 'auto' }} onClick={() => setErasing(true)}>
              Erase …
            </button>
          )}
          {draft !== undefined ? (
            <>
              <button class="button" onClick={stopEditing}>
                Cancel
              </button>
              <button
                key="save"
                class="button main"
                aria-disabled={saving.isBusy}
                onClick={() => void saving.run(save)}
              >
                Save
              </button>
            </>
          ) : chosen?.row && !isPast && canWrite ? (
            <button class="button main" onClick={() => setRestoring(true)}>
              <Icon name="undo" size={16} />
              Restore this version
            </button>
          ) : (
            now &&
            !isPast &&
            canWrite && (
              <>
                <button class="button danger" onClick={() => setDeleting(true)}>
                  Delete
                </button>
                <button class="button" onClick={() => edit(now)}>
                  Edit
                </button>
              </>
            )
          )}
        </footer>
      )}
      {isRestoring && chosen && (
        <RestoreVersionDialog
          docRef={docRef}
          version={chosen}
          now={now ?? null}
          onClose={() => setRestoring(false)}
          onDone={changed}
        />
      )}
      {revert && (
        <RevertDialog
          docRef={docRef}
          revert={revert}
          now={now ?? null}
          onClose={() => setRevert(undefined)}
          onDone={changed}
        />
      )}
      {isErasing && (
        <EraseDialog
          table={`${docRef.db}.${docRef.table}`}
          keys={[docRef.key]}
          onClose={() => setErasing(false)}
          onStarted={onClose}
        />
      )}
      {isDeleting && (
        <Dialog
          title="Delete this document?"
          isDestructive
          action="Delete"
          onClose={() => setDeleting(false)}
          onAction={remove}
        >
          <p>
            {past.value
              ? 'Its earlier versions are kept, so you can restore it.'
              : 'You can undo this immediately afterwards.'}
          </p>
        </Dialog>
      )}
      <Toasts within={dialog} />
    </dialog>
  );
}
