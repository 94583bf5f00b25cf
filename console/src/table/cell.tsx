// Edits one field of a document in its grid cell.
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import { Message } from '../components/message';
import { formatCompared } from '../format';
import { type Action, useAction } from '../state/actions';
import {
  ConcurrentChange,
  type DocumentRef,
  type Row,
  kindOf,
  saveDocument,
  valueOf,
  toCellText,
} from '../state/documents';
import { notify } from '../state/toasts';

export function CellEditor({
  docRef,
  name,
  value,
  column,
  onClose,
  onSaved,
}: {
  docRef: DocumentRef;
  name: string;
  value: unknown;
  /** The values of this field in the loaded documents. */
  column: () => unknown[];
  onClose: () => void;
  onSaved: (row: Row) => void;
}) {
  const [text, setText] = useState(toCellText(value));
  const [seen, setSeen] = useState(value);
  const [problem, setProblem] = useState<string>();
  const isLeft = useRef(false);
  const field = useRef<HTMLInputElement>(null);
  useLayoutEffect(() => field.current!.select(), []);
  const { run } = useAction(failure => {
    if (!(failure instanceof ConcurrentChange && failure.now)) return setProblem(failure.message);
    const now = failure.now[name];
    setSeen(now);
    setProblem(`Someone else changed this to ${formatCompared(now, seen) || 'nothing'}. Press Enter to overwrite it.`);
  }, 0);
  const leave = (): void => {
    isLeft.current = true; // do not save on the blur that follows
    onClose();
  };
  const write: Action = async writer => {
    const next = valueOf(text, value, column());
    const only = (one: unknown): Row => (one === undefined ? {} : { [name]: one });
    const { row, undo } = await saveDocument(writer, docRef, only(seen), only(next));
    onSaved(row!);
    leave();
    const type = value !== undefined && kindOf(value) === kindOf(next) ? '' : ` as ${kindOf(next)}`;
    notify(next === undefined ? `Removed ${name}.` : `Saved ${name}${type}.`, 'Undo', async later =>
      onSaved((await undo(later))!),
    );
  };
  const save = (): void => {
    if (isLeft.current) return;
    if (text === toCellText(value) && problem === undefined) leave();
    else void run(write);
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
          if (problem === undefined) save(); // after an error, the user must decide
        }}
        onKeyDown={event => {
          if (event.key === 'Enter') save();
          if (event.key === 'Escape') {
            if (text === toCellText(value)) leave();
            else if (problem === undefined) setProblem('Not saved. Press Enter to save.');
          }
        }}
      />
      {problem !== undefined && (
        <div class="problem" role="alert" onClick={event => event.stopPropagation()}>
          <Message text={problem} />
          <button class="link" onClick={leave}>
            Discard
          </button>
        </div>
      )}
    </>
  );
}
