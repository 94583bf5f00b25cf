import { type FileFormat, csvChunks, jsonChunks } from '../files';

/** Saves text as a file. */
export function download(name: string, parts: string[], type: string): void {
  const link = document.createElement('a');
  link.href = URL.createObjectURL(new Blob(parts, { type }));
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 1000);
}

/** Saves a result as NAME.csv or NAME.json. */
export function downloadResult(name: string, format: FileFormat, value: unknown): void {
  if (format === 'csv') download(`${name}.csv`, [...csvChunks(value)], 'text/csv');
  else download(`${name}.json`, [...jsonChunks(value)], 'application/json');
}
