// The versions of a document: when, by whom and with which query, and what brings back what was.
import { useRef } from 'preact/hooks';
import { when } from '../format';
import { type DocumentPlace, type Row, replaceSeen } from '../state/documents';
import { without } from '../state/without';
import { addressOf, nameOf } from '../state/writes';
import { Dialog, Pill, tell, tellFailure } from './controls';
import { Changes, type FieldChange, FieldList, fieldChanges } from './document';
import { Icon } from './icons';
import { useOneStop } from './stops';

/** query: which wrote it, as the server names it; null if that is not known. */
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
  stood: 'was already there',
  created: 'created',
  changed: 'changed',
  deleted: 'deleted',
  'table dropped': 'table dropped',
};

/** What somebody wants to have back. before: the version before it; null if there was no document. field: only this one. */
export interface Wish {
  version: Version;
  before: Row | null;
  /** The rows of the versions after it. */
  later: (Row | null)[];
  field?: string[] | undefined;
}

function Item({
  version,
  before,
  isNewest,
  isChosen,
  onChoose,
  onWish,
}: {
  version: Version;
  before: Version | undefined;
  isNewest: boolean;
  isChosen: boolean;
  onChoose: () => void;
  onWish: ((wish: Omit<Wish, 'later'>) => void) | undefined;
}) {
  const { query, change, user } = version;
  const old = before?.row ?? null;
  const canWish = onWish !== undefined && (change === 'changed' || change === 'deleted');
  const takeBack = ({ path }: FieldChange) => (
    <button
      class="back"
      title={`Take back ${path.join('.')}`}
      aria-label={`Take back ${path.join('.')}`}
      onClick={() => onWish!({ version, before: old, field: path })}
    >
      <Icon name="undo" size={14} />
    </button>
  );
  return (
    <li data-chosen={isChosen || undefined}>
      <button class="version" aria-pressed={isChosen} onClick={onChoose}>
        <strong>{when(Date.parse(version.time), true)}</strong>
        <span class="quiet">
          {isNewest ? 'newest, ' : ''}
          {CHANGES[change] ?? change}
          {user && ` by ${user}`}
        </span>
      </button>
      {version.text && (
        <code class="quiet cut" title={version.text}>
          {version.text}
        </code>
      )}
      {version.gap && <Pill>earlier changes may be missing</Pill>}
      {change === 'changed' && before && (
        <FieldList changes={fieldChanges(old, version.row)} most={isChosen ? 100 : 4} act={onWish && takeBack} />
      )}
      {(canWish || query) && (
        <div class="row wrap acts">
          {canWish && (
            <button class="link" onClick={() => onWish({ version, before: old })}>
              Take this change back
            </button>
          )}
          {query && <a href={addressOf(query)}>All that this query changed</a>}
        </div>
      )}
    </li>
  );
}

/** onWish: not given to those who may not write. */
export function Versions({
  versions,
  chosen,
  onChoose,
  onWish,
}: {
  versions: Version[];
  chosen: Version | undefined;
  onChoose: (version: Version | undefined) => void;
  onWish: ((wish: Wish) => void) | undefined;
}) {
  const place = useRef<HTMLUListElement>(null);
  useOneStop(place);
  const newestFirst = [...versions].reverse();
  return (
    <ul class="versions" ref={place}>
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
            onWish={onWish && (wish => onWish({ ...wish, later: newestFirst.slice(0, at).map(one => one.row) }))}
          />
        );
      })}
    </ul>
  );
}

/** Asks before the document is written, and shows what changes. kept: what stays, since it was changed again. */
function Writing({
  title,
  place,
  now,
  next,
  kept = [],
  said,
  onClose,
  onDone,
}: {
  title: string;
  place: DocumentPlace;
  now: Row | null;
  next: Row | null;
  kept?: FieldChange[];
  said: string;
  onClose: () => void;
  onDone: () => void;
}) {
  const write = async (): Promise<void> => {
    const written = await replaceSeen(place, now, next);
    tell(said, 'Undo', () => {
      replaceSeen(place, written, now).then(onDone, tellFailure);
    });
    onDone();
  };
  const isAny = JSON.stringify(now) !== JSON.stringify(next);
  return (
    <Dialog title={title} isWide onClose={onClose} onAction={write} action="Put it back" isReady={isAny}>
      <p>
        {!isAny
          ? 'There is nothing to put back: the document is as it was, or was changed again since.'
          : next === null
            ? 'The document is deleted, as it was not there before.'
            : now
              ? 'These fields of the document change:'
              : 'The document was deleted. It comes back with these fields:'}
      </p>
      {isAny && next && (
        <div style={{ maxHeight: '50vh', overflow: 'auto' }}>
          <Changes old={now} now={next} most={200} />
        </div>
      )}
      {kept.length > 0 && (
        <>
          <p>Changed again since, and left as it is: what it was before, and is now</p>
          <FieldList changes={kept} />
        </>
      )}
    </Dialog>
  );
}

interface Asked {
  place: DocumentPlace;
  now: Row | null;
  onClose: () => void;
  onDone: () => void;
}

/** Puts a whole version in the place of what is there. */
export const PutBack = ({ version, ...asked }: Asked & { version: Version }) => (
  <Writing
    {...asked}
    title="Put this version back?"
    next={version.row}
    said={`The document is again as it was ${when(Date.parse(version.time), true)}.`}
  />
);

/** Takes back one change, or one field of it, and leaves what came later. */
export function TakeBack({ wish, ...asked }: Asked & { wish: Wish }) {
  const { version, before, later, field } = wish;
  const { next, kept } = without(before, version.row, later, asked.now, field);
  const whose = version.user ? `what ${nameOf(version.user)} changed` : 'this change';
  return (
    <Writing
      {...asked}
      title={field ? `Take back ${field.join('.')}?` : `Take back ${whose}?`}
      next={next}
      kept={kept}
      said={field ? `${field.join('.')} has its old value.` : 'The change is taken back.'}
    />
  );
}
