import { call, request } from './api.ts';

const REVOKE_MS = 60_000;

const follow = (href: string, name: string): void =>
  Object.assign(document.createElement('a'), { href, download: name }).click();

export function saveFile(parts: BlobPart[], name: string): void {
  // A blob has the page's origin, so it must not have a type that a browser would render.
  const url = URL.createObjectURL(new Blob(parts, { type: 'application/octet-stream' }));
  follow(url, name);
  setTimeout(() => URL.revokeObjectURL(url), REVOKE_MS);
}

/** Hands a GET to the browser's download manager, which shows the progress and writes to disk. Without `name`, the peer names the file. */
export async function download(path: string, name = ''): Promise<{ warnings: string[] }> {
  // The download manager shows neither the text of an error nor a warning, so the page reads the headers first.
  const { body, headers } = await request('GET', path);
  await body?.cancel();
  follow(`.${(await call<{ url: string }>('POST', '/v1/download-links', { url: path })).url}`, name);
  const warning = headers.get('x-task-org-warning');
  return { warnings: warning ? [decodeURIComponent(warning)] : [] };
}
