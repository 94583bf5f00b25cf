// Short messages that disappear after ten seconds.
import { signal } from '@preact/signals';
import type { Action } from './actions';

export interface Toast {
  id: number;
  text: string;
  /** A button, such as Undo. */
  offer?: { label: string; action: Action };
}

export const toasts = signal<Toast[]>([]);
let lastId = 0;

export function dismissToast(id: number): void {
  toasts.value = toasts.value.filter(one => one.id !== id);
}

/** Returns the toast's ID. */
export function notify(text: string, label?: string, action?: Action): number {
  const id = (lastId += 1);
  toasts.value = [...toasts.value.slice(-2), { id, text, offer: label && action ? { label, action } : undefined }];
  setTimeout(() => dismissToast(id), 10_000);
  return id;
}

export const notifyError = (failure: unknown): void => void notify((failure as Error).message);
