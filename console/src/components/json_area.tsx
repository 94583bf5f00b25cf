// A text area for JSON, which marks the line of a syntax error when typing pauses.
import type { Ref } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import { TextError, parseEdited } from '../state/syntax_error';

const TYPING_MS = 500;

interface JsonAreaProps {
  label: string;
  text: string;
  allowsLiterals: boolean;
  onChange: (text: string) => void;
  field?: Ref<HTMLTextAreaElement>;
}

export function JsonArea({ label, text, allowsLiterals, onChange, field }: JsonAreaProps) {
  const [checked, setChecked] = useState<{ text: string; error: TextError }>();
  useEffect(() => {
    const timer = setTimeout(() => {
      try {
        parseEdited(text, allowsLiterals);
      } catch (error) {
        if (error instanceof TextError) setChecked({ text, error }); // saving reports any other error
      }
    }, TYPING_MS);
    return () => clearTimeout(timer);
  }, [text]);
  const error = checked?.text === text ? checked.error : undefined;
  const area = useRef<HTMLDivElement>(null);
  const goTo = (offset: number): void => {
    const input = area.current!.querySelector('textarea')!;
    input.setSelectionRange(offset, offset);
    input.focus({ preventScroll: true });
    area.current!.querySelector('mark')!.scrollIntoView({ block: 'center' });
  };
  const lines = text.split('\n'),
    marked = (error?.line ?? 0) - 1;
  // The copy behind the text area wraps in the same way. It sets the height, and carries the mark.
  return (
    <>
      <div class="json-area" ref={area}>
        <div aria-hidden="true">
          {error ? (
            <>
              {marked > 0 && <div>{`${lines.slice(0, marked).join('\n')}\n`}</div>}
              <mark>{`${lines[marked]}\n`}</mark>
              {marked + 1 < lines.length && <div>{`${lines.slice(marked + 1).join('\n')}\n`}</div>}
            </>
          ) : (
            `${text}\n`
          )}
        </div>
        <textarea
          aria-label={label}
          aria-invalid={error !== undefined}
          autoFocus
          spellcheck={false}
          ref={field}
          value={text}
          onInput={event => onChange(event.currentTarget.value)}
        />
      </div>
      <small class="bad syntax" role="status">
        {error && (
          <>
            {error.message}{' '}
            <button type="button" class="link" onClick={() => goTo(error.offset)}>
              Go to line
            </button>
          </>
        )}
      </small>
    </>
  );
}
