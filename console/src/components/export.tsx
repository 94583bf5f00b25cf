// Dialog that downloads all rows of a query at the viewed time. A file is saved only if it is complete.
import type { ComponentChildren } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import type { FileFormat } from '../files';
import { bytes, plural } from '../format';
import type { Term } from '../reql/terms';
import { distinctBy } from '../state/documents';
import { batchesOf, viewOptions } from '../state/session';
import { notify } from '../state/toasts';
import { Dialog } from './controls';
import { ChoiceField } from './form';
import { downloadResult } from './download';

const MAX_JSON_BYTES = 200_000_000; // the browser holds all rows in memory

export function ExportDialog({
  name,
  rows,
  primaryKey,
  onClose,
  children,
}: {
  name: string;
  rows: () => Term;
  /** Set if the query may return a document several times. */
  primaryKey?: string;
  onClose: () => void;
  children: ComponentChildren;
}) {
  const [format, setFormat] = useState<FileFormat>('csv');
  const [read, setRead] = useState<number>();
  const closed = useRef(new AbortController()).current;
  useEffect(() => () => closed.abort(), []);
  const save = async (): Promise<void> => {
    const all: unknown[] = [];
    let size = 0;
    try {
      for await (const batch of batchesOf(rows(), viewOptions(), closed.signal)) {
        size += JSON.stringify(batch).length;
        if (size > MAX_JSON_BYTES)
          throw new Error(
            `The browser can export at most ${bytes(MAX_JSON_BYTES)}. Use a filter, or the command line.`,
          );
        for (const row of batch) all.push(row);
        setRead(all.length);
      }
    } finally {
      setRead(undefined);
    }
    const saved = primaryKey === undefined ? all : distinctBy(primaryKey, all);
    downloadResult(name, format, saved);
    notify(`${plural(saved.length, 'row')} saved.`);
  };
  return (
    <Dialog title="Export" action="Download" onClose={onClose} onAction={save}>
      {children}
      <ChoiceField
        label="Format"
        value={format}
        onChange={setFormat}
        options={[
          ['csv', 'CSV'],
          ['json', 'JSON'],
        ]}
      />
      {read !== undefined && (
        <p class="muted" role="status">
          {plural(read, 'row')} so far
        </p>
      )}
    </Dialog>
  );
}
