// Dialog that inserts a document, or a list of them: all or none.
import { useState } from 'preact/hooks';
import { Dialog } from '../components/controls';
import { DocumentEditor } from '../components/document_editor';
import { formatLine } from '../format';
import type { Term } from '../reql/terms';
import { type Action, isDuplicateKey } from '../state/actions';
import { type Row, isRow } from '../state/documents';
import { fetchNow } from '../state/session';
import { parseEdited } from '../state/syntax_error';

interface Props {
  name: string;
  table: Term;
  primaryKey: string;
  onClose: () => void;
  onInserted: () => void;
}

/** The server's message has both documents in full, and does not say which key they share. */
async function describeDuplicate(table: Term, primaryKey: string, rows: Row[]): Promise<string> {
  const keys = rows.map(row => row[primaryKey]).filter(key => key !== undefined);
  const [taken] = await fetchNow<unknown[]>(
    table
      .getAll(
        ...keys,
        {},
      )(primaryKey)
      .limit(1),
  );
  return taken === undefined
    ? `Two of these documents have the same \`${primaryKey}\`.`
    : `A document with the \`${primaryKey}\` ${formatLine(taken)} already exists.`;
}

export function InsertDialog({ name, table, primaryKey, onClose, onInserted }: Props) {
  const [text, setText] = useState('{\n  \n}');
  const insert: Action = async writer => {
    const rows = [parseEdited(text, true)].flat();
    if (!rows.length || !rows.every(isRow)) throw new Error('Write a document in { }, or a list of documents in [ ].');
    await writer
      .write(table.insert(rows), { runOptions: rows.length > 1 ? { atomic: true } : {} })
      .catch(async (error: Error) => {
        if (!isDuplicateKey(error.message)) throw error;
        throw new Error(`${await describeDuplicate(table, primaryKey, rows)} Nothing was inserted.`);
      })
      .finally(onInserted);
  };
  return (
    <Dialog title={`New document in ${name}`} isWide action="Insert" onClose={onClose} onAction={insert}>
      <DocumentEditor text={text} onChange={setText} />
      <p class="muted">
        A document without <code>{primaryKey}</code> gets a random one. Of a list, all are inserted or none.
      </p>
    </Dialog>
  );
}
