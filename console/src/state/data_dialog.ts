// The dialog that is open on the Data page. Several components can open it.
import { signal } from '@preact/signals';

type DialogState =
  | { kind: 'database' }
  | { kind: 'table'; db: string }
  | { kind: 'rename'; db: string }
  | { kind: 'drop'; db: string; table?: string }
  | null;
export const dialog = signal<DialogState>(null);
