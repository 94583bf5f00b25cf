// The CodeMirror editor. It lives in a shadow root, where the Content Security Policy allows its styles.
import {
  type Completion,
  type CompletionContext,
  type CompletionResult,
  autocompletion,
  closeBrackets,
  closeBracketsKeymap,
  completionKeymap,
} from '@codemirror/autocomplete';
import { defaultKeymap, history, historyKeymap, indentWithTab } from '@codemirror/commands';
import { javascript } from '@codemirror/lang-javascript';
import { HighlightStyle, bracketMatching, indentOnInput, syntaxHighlighting, syntaxTree } from '@codemirror/language';
import { type Diagnostic, lintKeymap, setDiagnostics } from '@codemirror/lint';
import { EditorState, Prec } from '@codemirror/state';
import { EditorView, drawSelection, highlightActiveLine, keymap, lineNumbers, placeholder } from '@codemirror/view';
import { tags } from '@lezer/highlight';
import type { TermRow } from '../reql/terms';

/** The names that completion offers. */
export interface CompletionSource {
  databases: () => string[];
  tables: (db: string) => string[];
  indexes: (db: string, table: string) => string[];
  fields: (db: string, table: string) => Promise<string[]>;
  database: () => string;
}

const colors = HighlightStyle.define([
  { tag: [tags.string, tags.special(tags.string)], color: 'var(--good)' },
  { tag: [tags.number, tags.bool, tags.null], color: 'light-dark(#7a3e9d, #d3a4ef)' },
  { tag: [tags.keyword, tags.operatorKeyword], color: 'light-dark(#7a3e9d, #d3a4ef)' },
  { tag: [tags.function(tags.propertyName), tags.function(tags.variableName)], color: 'var(--accent)' },
  { tag: tags.comment, color: 'var(--muted)', fontStyle: 'italic' },
]);

const theme = EditorView.theme({
  '&': { height: '100%', backgroundColor: 'var(--surface)', color: 'var(--ink)', fontSize: '13px' },
  '&.cm-focused': { outline: 'none' },
  '.cm-scroller': { fontFamily: 'var(--mono)', lineHeight: '20px' },
  '.cm-content': { padding: '12px 0', caretColor: 'var(--ink)' },
  '.cm-cursor': { borderLeftColor: 'var(--ink)' },
  '.cm-gutters': { backgroundColor: 'var(--surface)', color: 'var(--muted)', border: 'none' },
  '.cm-activeLine': { backgroundColor: 'transparent' },
  '&.cm-focused .cm-selectionBackground, .cm-selectionBackground': {
    backgroundColor: 'light-dark(#cfdcfb, #2d4170) !important',
  },
  '.cm-matchingBracket': { backgroundColor: 'var(--tint)', outline: '1px solid var(--line)' },
  '.cm-tooltip': {
    backgroundColor: 'var(--surface)',
    color: 'var(--ink)',
    border: '1px solid var(--line)',
    borderRadius: '8px',
  },
  '.cm-tooltip-autocomplete ul li[aria-selected]': { backgroundColor: 'var(--tint)', color: 'var(--ink)' },
  '.cm-completionDetail': { color: 'var(--muted)', fontStyle: 'normal' },
  '.cm-completionInfo': { whiteSpace: 'pre-line', padding: '8px 12px', maxWidth: '360px', fontFamily: 'var(--sans)' },
  '.cm-placeholder': { color: 'var(--muted)' },
  '.cm-diagnostic-error': { borderLeftColor: 'var(--bad)' },
});

const camel = (name: string): string =>
  name.toLowerCase().replace(/_([a-z])/g, (_, letter: string) => letter.toUpperCase());
const METHOD_NAMES: Record<string, string> = { FUNCALL: 'do', IMPLICIT_VAR: 'row', JAVASCRIPT: 'js' };
const CONSTANT =
  /^[A-Z]+DAY$|^(JANUARY|FEBRUARY|MARCH|APRIL|MAY|JUNE|JULY|AUGUST|SEPTEMBER|OCTOBER|NOVEMBER|DECEMBER)$/;

function optionsOf(terms: TermRow[]): Completion[] {
  const known = terms.filter(([, , , , , text]) => text !== undefined);
  return [
    { label: 'expr', type: 'function', detail: '(value)', info: 'Converts a JavaScript value to a ReQL term.' },
    ...known.map(([term, , , options, signature, text]) => ({
      label: METHOD_NAMES[term] ?? (CONSTANT.test(term) ? term.toLowerCase() : camel(term)),
      type: 'function',
      detail: signature,
      info: [text, options.length ? `Options: ${options.map(camel).join(', ')}` : ''].filter(Boolean).join('\n'),
    })),
  ];
}

/** The [database, table] that the text mentions last. */
function tableBefore(text: string, known: CompletionSource): [string, string] | undefined {
  const found = [...text.matchAll(/(?:\.db\(\s*['"]([\w-]+)['"]\s*\)\s*)?\.table\(\s*['"]([\w-]+)['"]/g)].at(-1);
  return found && [found[1] ?? known.database(), found[2]!];
}

function complete(
  terms: TermRow[],
  known: CompletionSource,
): (context: CompletionContext) => Promise<CompletionResult | null> {
  const methods = optionsOf(terms);
  return async context => {
    const node = syntaxTree(context.state).resolveInner(context.pos, -1);
    const before = context.state.sliceDoc(0, context.pos);
    const inText = /(['"])([\w-]*)$/.exec(before);
    if (inText && node.name === 'String') {
      const from = context.pos - inText[2]!.length,
        start = before.slice(0, from - 1);
      const as = (names: string[], type: string): CompletionResult => ({
        from,
        options: names.map(label => ({ label, type })),
        validFor: /^[\w-]*$/,
      });
      if (/\.db\(\s*$/.test(start)) return as(known.databases(), 'namespace');
      if (/\.table\(\s*$/.test(start))
        return as(
          known.tables(/\.db\(\s*['"]([\w-]+)['"]\s*\)\s*\.table\(\s*$/.exec(start)?.[1] ?? known.database()),
          'class',
        );
      const table = tableBefore(start, known);
      if (!table) return null;
      if (/index:\s*(r\.(desc|asc)\(\s*)?$/.test(start)) return as([...known.indexes(...table)], 'property');
      return as(await known.fields(...table), 'property');
    }
    const word = /\.(\w*)$/.exec(before);
    if (word) return { from: context.pos - word[1]!.length, options: methods, validFor: /^\w*$/ };
    return null;
  };
}

export interface Editor {
  text: () => string;
  /** The offsets of the selected text, if there is any. */
  selection: () => { from: number; to: number } | undefined;
  setText: (text: string) => void;
  mark: (errors: { from: number; to: number; message: string }[]) => void;
  focus: () => void;
  destroy: () => void;
}

export interface Handlers {
  run: () => void;
  /** Returns whether a query was running. */
  stop: () => boolean;
  earlier: () => void;
  later: () => void;
  changed: (text: string) => void;
  selected?: (hasSelection: boolean) => void;
  /** The accessible name. If it is set, the editor behaves as a form field. */
  label?: string;
}

export function makeEditor(
  parent: HTMLElement,
  text: string,
  terms: TermRow[],
  known: CompletionSource,
  on: Handlers,
): Editor {
  const root = parent.shadowRoot ?? parent.attachShadow({ mode: 'open' });
  const container = document.createElement('div');
  container.style.height = '100%';
  root.replaceChildren(container);
  const command = (work: () => void) => () => {
    work();
    return true;
  };
  const view = new EditorView({
    parent: container,
    root,
    state: EditorState.create({
      doc: text,
      extensions: [
        Prec.highest(
          keymap.of([
            { key: 'Mod-Enter', run: command(on.run) },
            { key: 'Shift-Enter', run: command(on.run) },
            { key: 'Alt-ArrowUp', run: command(on.earlier) },
            { key: 'Alt-ArrowDown', run: command(on.later) },
          ]),
        ),
        lineNumbers(),
        history(),
        drawSelection(),
        indentOnInput(),
        bracketMatching(),
        closeBrackets(),
        highlightActiveLine(),
        autocompletion({ override: [complete(terms, known)], icons: false }),
        javascript({ typescript: true }),
        syntaxHighlighting(colors),
        theme,
        EditorView.lineWrapping,
        placeholder(on.label ? '' : "r.table('people').filter({name: 'Ada'})"),
        EditorView.contentAttributes.of({ 'aria-label': on.label ?? 'Query' }),
        keymap.of([
          ...closeBracketsKeymap,
          ...completionKeymap,
          { key: 'Escape', run: on.stop },
          ...lintKeymap,
          ...historyKeymap,
          ...defaultKeymap,
          ...(on.label ? [] : [indentWithTab]), // in a form, Tab moves the focus; elsewhere, Escape then Tab does
        ]),
        EditorView.updateListener.of(update => {
          if (update.docChanged) on.changed(update.state.doc.toString());
          if (update.docChanged || update.selectionSet) on.selected?.(!update.state.selection.main.empty);
        }),
      ],
    }),
  });
  return {
    text: () => view.state.doc.toString(),
    selection: () => (view.state.selection.main.empty ? undefined : view.state.selection.main),
    setText: next =>
      view.dispatch({
        changes: { from: 0, to: view.state.doc.length, insert: next },
        selection: { anchor: next.length },
      }),
    mark: errors => {
      const end = view.state.doc.length;
      const diagnostics: Diagnostic[] = errors.map(({ from, to, message }) => ({
        from: Math.min(from, end),
        to: Math.min(to, end),
        message,
        severity: 'error',
      }));
      view.dispatch(setDiagnostics(view.state, diagnostics));
    },
    focus: () => view.focus(),
    destroy: () => view.destroy(),
  };
}
