// A form field that edits a ReQL function.
import type { Ref } from 'preact';
import { useEffect, useRef } from 'preact/hooks';
import type { Term } from '../reql/terms';
import { type Editor, makeEditor } from './editor';
import { functionOf } from './function';
import { language } from './language';
import { SourceError } from './script/source';

export interface FunctionField {
  /** Parses the text. On an error, marks its position and throws. */
  read: () => Promise<Term>;
}

export default function Code({ label, text, field }: { label: string; text: string; field: Ref<FunctionField> }) {
  const container = useRef<HTMLDivElement>(null);
  useEffect(() => {
    let editor: Editor | undefined,
      isActive = true;
    const read = async (): Promise<Term> => {
      editor?.mark([]);
      try {
        return await functionOf(editor?.text() ?? text);
      } catch (error) {
        if (error instanceof SourceError) editor?.mark([error]);
        throw error;
      }
    };
    if (field && typeof field === 'object') field.current = { read };
    const nothing = (): void => undefined;
    void language().then(({ terms }) => {
      if (!isActive) return;
      const known = { databases: () => [], tables: () => [], indexes: () => [], database: () => '' };
      editor = makeEditor(
        container.current!,
        text,
        terms,
        { ...known, fields: async () => [] },
        {
          run: () => container.current?.closest('form')?.requestSubmit(),
          stop: () => false,
          earlier: nothing,
          later: nothing,
          changed: nothing,
          label,
        },
      );
      editor.focus();
    });
    return () => {
      isActive = false;
      editor?.destroy();
    };
  }, []);
  return <div class="editor" ref={container} />;
}
