// Example queries for an empty editor.
export function Hints({ tables, onChoose }: { tables: string[]; onChoose: (text: string) => void }) {
  const table = tables[0];
  const hints: [string, string][] =
    table === undefined
      ? [
          ["r.tableCreate('people')", 'creates a table'],
          ['r.range(10).map(n => n.mul(n))', 'computes on the server'],
        ]
      : [
          [`r.table('${table}').limit(10)`, 'shows ten documents'],
          [`r.table('${table}').changes()`, 'shows changes as they happen'],
          [`r.table('${table}').count()`, 'counts documents, in the past if "as of" is set'],
        ];
  return (
    <ul class="list hints">
      {hints.map(([text, what]) => (
        <li key={text}>
          <button class="link mono" onClick={() => onChoose(text)}>
            {text}
          </button>
          <span class="muted">{what}</span>
        </li>
      ))}
      <li class="muted wide-only">
        Alt ↑ and Alt ↓ recall earlier queries. Ctrl Space completes terms, tables, indexes and fields.
      </li>
    </ul>
  );
}
