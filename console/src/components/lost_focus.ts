// Keeps the keyboard's focus nearby when an action removes the control that has it.

/** The element and its ancestors, innermost first. They are noted early, because a removal unlinks them. */
const lineageOf = (element: HTMLElement | null): HTMLElement[] =>
  element === null || element === document.body ? [] : [element, ...lineageOf(element.parentElement)];

function focusContainer(element: HTMLElement): void {
  if (element.tabIndex < 0 && !element.hasAttribute('tabindex')) {
    element.tabIndex = -1;
    element.addEventListener('blur', () => element.removeAttribute('tabindex'), { once: true });
  }
  element.focus({ preventScroll: true });
}

/** After a dialog, the focus returns to the control that opened it. Otherwise it goes to the closest ancestor left. */
export function keepFocus(): void {
  let focused: HTMLElement[] = [],
    outsideDialogs: HTMLElement[] = [];
  addEventListener('focusin', ({ target }) => {
    focused = target instanceof HTMLElement ? lineageOf(target) : [];
    if (!focused.some(one => one instanceof HTMLDialogElement)) outsideDialogs = focused;
  });
  new MutationObserver(() => {
    if (document.activeElement !== document.body || (focused[0]?.isConnected ?? true)) return;
    const hasLostDialog = focused.some(one => one instanceof HTMLDialogElement && !one.isConnected);
    const modal = [...document.querySelectorAll<HTMLElement>('dialog[open]')].at(-1); // all else is inert
    const heir = (hasLostDialog ? outsideDialogs : focused).find(one => (modal ?? document).contains(one)) ?? modal;
    focused = [];
    if (heir) focusContainer(heir);
  }).observe(document.body, { childList: true, subtree: true });
}
