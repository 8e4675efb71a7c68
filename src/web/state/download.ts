import { request } from './api.ts';

const REVOKE_MS = 60_000;

export function saveFile(parts: BlobPart[], name: string): void {
  const link = document.createElement('a');
  link.download = name;
  // A blob has the page's origin, so it must not have a type that a browser would render.
  link.href = URL.createObjectURL(new Blob(parts, { type: 'application/octet-stream' }));
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), REVOKE_MS);
}

/** Saves the answer to a GET as a file. */
export async function download(path: string, name: string): Promise<{ warnings: string[] }> {
  const response = await request('GET', path);
  const body = await response.blob().catch((cause) => {
    throw new Error(`The download of ${name} broke off; try again.`, { cause });
  });
  saveFile([body], name);
  const warning = response.headers.get('x-task-org-warning');
  return { warnings: warning ? [decodeURIComponent(warning)] : [] };
}
