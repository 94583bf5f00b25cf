// Edits one field of a document in its grid cell.
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import { formatLine } from '../format';
import { notify, notifyError } from '../components/controls';
import { ConcurrentChange, type DocumentRef, type Row, setField, valueOf, toCellText } from '../state/documents';

export function CellEditor({
  docRef,
  name,
  value,
  onClose,
  onSaved,
}: {
  docRef: DocumentRef;
  name: string;
  value: unknown;
  onClose: () => void;
  onSaved: (row: Row) => void;
}) {
  const [text, setText] = useState(toCellText(value));
  const [seen, setSeen] = useState(value);
  const [problem, setProblem] = useState<string>();
  const isBusy = useRef(false);
  const field = useRef<HTMLInputElement>(null);
  useLayoutEffect(() => field.current!.select(), []);
  const leave = (): void => {
    isBusy.current = true; // do not save on the blur that follows
    onClose();
  };
  const save = async (): Promise<void> => {
    if (isBusy.current) return;
    if (text === toCellText(value) && problem === undefined) {
      onClose();
      return;
    }
    isBusy.current = true;
    try {
      const next = valueOf(text, value);
      const row = await setField(docRef, name, seen, next);
      onSaved(row);
      onClose();
      notify(`Saved ${name}.`, 'Undo', () => {
        setField(docRef, name, row[name], seen).then(onSaved, notifyError);
      });
    } catch (failure) {
      if (failure instanceof ConcurrentChange && failure.now) {
        setSeen(failure.now[name]);
        setProblem(
          `Someone else changed this to ${formatLine(failure.now[name]) || 'nothing'}. Press Enter to overwrite it.`,
        );
      } else setProblem((failure as Error).message);
    }
    isBusy.current = false;
  };
  return (
    <>
      <input
        ref={field}
        aria-label={`${name} of ${JSON.stringify(docRef.key)}`}
        aria-invalid={problem !== undefined}
        spellcheck={false}
        value={text}
        onInput={event => setText(event.currentTarget.value)}
        onBlur={() => {
          if (problem === undefined) void save(); // after an error, the user must decide
        }}
        onKeyDown={event => {
          if (event.key === 'Enter') void save();
          if (event.key === 'Escape') {
            if (text === toCellText(value)) leave();
            else if (problem === undefined) setProblem('Not saved. Press Enter to save.');
          }
        }}
      />
      {problem !== undefined && (
        <p class="problem" role="alert">
          {problem}{' '}
          <button class="link" onClick={leave}>
            Discard
          </button>
        </p>
      )}
    </>
  );
}
