import { closeSync, existsSync, openSync, readSync } from 'node:fs';
import { homedir } from 'node:os';
import { join } from 'node:path';
import { TaskOrgError } from '#model/errors.ts';
import { decodeValidText } from '#model/plain-text.ts';
import { readUpTo } from '#model/read-up-to.ts';

// Files that people write: bounded in size, and in UTF-8 or (with a byte order mark, as Windows saves them) UTF-16.

const MAX_FILE_BYTES = 8 * 1024 * 1024;
const READ_BYTES = 64 * 1024;

/** No shell expands `~` in a file or after `--flag=`. */
export const expandHome = (path: string): string => (/^~(\/|$)/.test(path) ? homedir() + path.slice(1) : path);

/** A peer that an earlier release has put below a directory named `~` must not start empty elsewhere. */
export const expandDataDir = (path: string): string =>
  existsSync(join(path, 'identity.key')) ? path : expandHome(path);

/** Also reads pipes and devices. Throws invalid_input if the file is unreadable, too large or wrongly encoded. */
export function readTextFile(path: string): string {
  const chunks: Uint8Array[] = [];
  let fd: number | undefined;
  try {
    fd = openSync(expandHome(path), 'r');
    const buffer = new Uint8Array(READ_BYTES);
    for (let size = 0; size <= MAX_FILE_BYTES;) {
      const count = readSync(fd, buffer);
      if (count === 0) break;
      chunks.push(buffer.slice(0, count));
      size += count;
    }
  } catch (cause) {
    const { code, message } = cause as NodeJS.ErrnoException;
    throw new TaskOrgError(
      'invalid_input',
      `cannot read ${path}: ${code === 'ENOENT' ? 'there is no such file' : message}`,
      { cause },
    );
  } finally {
    if (fd !== undefined) closeSync(fd);
  }
  return decodeTextFile(Buffer.concat(chunks), path);
}

/** Like readTextFile. `name` identifies the stream in errors. */
export async function readTextStream(stream: AsyncIterable<Uint8Array>, name: string): Promise<string> {
  return decodeTextFile(await readUpTo(stream, MAX_FILE_BYTES), name);
}

/** What messages call a path that was given on the command line. */
export const inputName = (path: string): string => (path === '-' ? 'standard input' : path);

/** A file, or standard input for `-`. */
export const readInput = async (path: string): Promise<string> =>
  path === '-' ? readTextStream(process.stdin, inputName(path)) : readTextFile(path);

/** Decodes a text file as `readTextFile` does. `name` is for the error. */
export function decodeTextFile(bytes: Buffer, name: string): string {
  if (bytes.length > MAX_FILE_BYTES)
    throw new TaskOrgError('invalid_input', `${name} is larger than ${MAX_FILE_BYTES / 1024 ** 2} MiB`);
  return decodeValidText(bytes, name);
}
