// Edits a document as text, with buttons that insert a date or a file.
import { useLayoutEffect, useRef } from 'preact/hooks';
import { base64Of, bytes, isoOf, localOffset } from '../format';
import { forgetAttachments, formatBinary } from '../state/document_text';
import { notify, notifyError } from '../state/toasts';
import { JsonArea } from './json_area';

const MAX_FILE_BYTES = 4_000_000;

export function DocumentEditor({ text, onChange }: { text: string; onChange: (text: string) => void }) {
  const field = useRef<HTMLTextAreaElement>(null);
  const picker = useRef<HTMLInputElement>(null);
  useLayoutEffect(() => field.current!.focus(), []); // browsers ignore `autofocus` within a dialog that is already open
  useLayoutEffect(() => forgetAttachments, []);
  const insert = (value: string): void => {
    const area = field.current!;
    area.setRangeText(value, area.selectionStart, area.selectionEnd, 'end');
    area.dispatchEvent(new Event('input', { bubbles: true }));
    area.focus();
  };
  const insertNow = (): void => {
    const ms = Date.now();
    insert(`Date("${isoOf({ epoch_time: ms / 1000, timezone: localOffset(ms) })}")`);
  };
  const insertFile = (input: HTMLInputElement): void => {
    const file = input.files?.[0];
    input.value = '';
    if (file && file.size > MAX_FILE_BYTES) notify(`The editor accepts files of up to ${bytes(MAX_FILE_BYTES)}.`);
    else if (file) file.arrayBuffer().then(data => insert(formatBinary(base64Of(new Uint8Array(data)))), notifyError);
  };
  return (
    <>
      <JsonArea label="Document as JSON" text={text} allowsLiterals onChange={onChange} field={field} />
      <div class="row wrap">
        <button type="button" class="button" onClick={insertNow}>
          Insert date
        </button>
        <button type="button" class="button" onClick={() => picker.current!.click()}>
          Insert file
        </button>
        <input type="file" hidden ref={picker} onChange={event => insertFile(event.currentTarget)} />
        <small class="muted">JSON, with Date("…") and Binary("base64")</small>
      </div>
    </>
  );
}
