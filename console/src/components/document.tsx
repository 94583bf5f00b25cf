// A collapsible tree view of a document, and the differences between two documents.
import type { ComponentChildren } from 'preact';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import { count, decodePseudoType, formatCompared, plural } from '../format';
import { type FieldChange, fieldChanges } from '../state/documents';

const STEP = 100;

function Leaf({ value }: { value: unknown }) {
  const kind = typeof value === 'string' ? 'text' : typeof value === 'number' ? 'number' : 'word';
  return <span class={kind}>{typeof value === 'string' ? JSON.stringify(value) : String(value)}</span>;
}

/** The entries of an array or object, shown in pages. */
function Entries({ value, areOpen }: { value: object; areOpen: boolean }) {
  const [shown, setShown] = useState(STEP);
  const names = Array.isArray(value) ? undefined : Object.keys(value);
  const total = names?.length ?? (value as unknown[]).length;
  return (
    <>
      {Array.from({ length: Math.min(shown, total) }, (_, at) => {
        const name = names?.[at] ?? String(at);
        return <TreeNode key={name} name={name} value={(value as Record<string, unknown>)[name]} isOpen={areOpen} />;
      })}
      {total > shown && (
        <li role="treeitem" tabIndex={-1}>
          <button class="button plain" tabIndex={-1} onClick={() => setShown(shown + 10 * STEP)}>
            {count(total - shown)} more
          </button>
        </li>
      )}
    </>
  );
}

const sizeOf = (value: object): number => (Array.isArray(value) ? value.length : Object.keys(value).length);

function TreeNode({ name, value: given, isOpen: wasOpen }: { name: string; value: unknown; isOpen: boolean }) {
  const [isOpen, setOpen] = useState(wasOpen);
  const value = decodePseudoType(given);
  if (value === null || typeof value !== 'object')
    return (
      <li role="treeitem" tabIndex={-1}>
        <span class="name">{name}</span>: <Leaf value={value} />
      </li>
    );
  const size = sizeOf(value),
    brackets = Array.isArray(value) ? '[]' : '{}';
  return (
    <li role="treeitem" tabIndex={-1} aria-expanded={isOpen}>
      <button
        class="fold"
        tabIndex={-1}
        aria-label={`${isOpen ? 'Collapse' : 'Expand'} ${name}`}
        onClick={() => setOpen(!isOpen)}
      >
        {isOpen ? '▾' : '▸'}
      </button>
      <span class="name">{name}</span>:{' '}
      {isOpen ? (
        <ul role="group">
          <Entries value={value} areOpen={size < 20} />
        </ul>
      ) : (
        <span class="muted">{size ? `${brackets[0]} ${count(size)} ${brackets[1]}` : brackets}</span>
      )}
    </li>
  );
}

/** Arrow keys move through the tree and expand or collapse its nodes. The whole tree is one tab stop. */
function navigate(event: KeyboardEvent): void {
  const item = (event.target as HTMLElement).closest<HTMLElement>('[role=treeitem]');
  if (!item || event.ctrlKey || event.metaKey || event.altKey) return;
  const all = [...(event.currentTarget as HTMLElement).querySelectorAll<HTMLElement>('[role=treeitem]')];
  const at = all.indexOf(item),
    isOpen = item.getAttribute('aria-expanded');
  const press = (): void => item.querySelector<HTMLElement>(':scope > button')?.click();
  const move = {
    ArrowDown: () => all[at + 1],
    ArrowUp: () => all[at - 1],
    Home: () => all[0],
    End: () => all.at(-1),
    ArrowRight: () => (isOpen === 'false' ? press() : isOpen === 'true' ? all[at + 1] : undefined),
    ArrowLeft: () =>
      isOpen === 'true' ? press() : (item.parentElement!.closest<HTMLElement>('[role=treeitem]') ?? undefined),
    Enter: press,
    ' ': press,
  }[event.key];
  if (!move) return;
  event.preventDefault();
  move()?.focus();
}

export function Tree({ value }: { value: unknown }) {
  const container = useRef<HTMLUListElement>(null);
  const stopAt = (next: Element | null | undefined): void => {
    if (!next) return;
    for (const one of container.current!.querySelectorAll('[role=treeitem][tabindex="0"]'))
      one.setAttribute('tabindex', '-1');
    next.setAttribute('tabindex', '0');
  };
  useLayoutEffect(() => {
    if (!container.current?.querySelector('[role=treeitem][tabindex="0"]'))
      stopAt(container.current?.querySelector('[role=treeitem]'));
  });
  const shown = decodePseudoType(value);
  if (shown === null || typeof shown !== 'object')
    return (
      <div class="tree">
        <Leaf value={shown} />
      </div>
    );
  return (
    <ul
      class="tree"
      style={{ paddingLeft: '16px' }}
      role="tree"
      aria-label="Fields"
      ref={container}
      onKeyDown={navigate}
      onFocusIn={event => stopAt((event.target as HTMLElement).closest('[role=treeitem]'))}
      onClick={event => (event.target as HTMLElement).closest<HTMLElement>('.fold')?.parentElement!.focus()}
    >
      <Entries value={shown} areOpen={sizeOf(shown) < 40} />
    </ul>
  );
}

/** A list of old and new values. act: renders an action for each. */
export function FieldList({
  changes,
  limit = 12,
  act,
}: {
  changes: FieldChange[];
  limit?: number;
  act?: ((change: FieldChange) => ComponentChildren) | undefined;
}) {
  return (
    <dl class="change">
      {changes.slice(0, limit).map(change => [
        <dt key={change.path.join('.')}>{change.path.join('.')}</dt>,
        <dd key={`${change.path.join('.')} `}>
          {change.old !== undefined && <del>{formatCompared(change.old, change.new)}</del>}{' '}
          {change.new !== undefined && <ins>{formatCompared(change.new, change.old)}</ins>}
          {act?.(change)}
        </dd>,
      ])}
      {changes.length > limit && [
        <dt key="more" />,
        <dd key="many" class="muted">
          and {plural(changes.length - limit, 'more field')}
        </dd>,
      ]}
    </dl>
  );
}

export const Changes = ({ old, now, limit = 12 }: { old: unknown; now: unknown; limit?: number }) => (
  <FieldList changes={fieldChanges(old ?? {}, now ?? {})} limit={limit} />
);
