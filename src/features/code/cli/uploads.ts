import { createReadStream } from 'node:fs';
import { readdir, readFile, stat } from 'node:fs/promises';
import { basename, join } from 'node:path';
import { TaskOrgError, toTaskOrgError } from '../../../model/errors.ts';
import { CODE_LIMITS } from '../model.ts';
import { invalid, tooLarge } from '../schemas.ts';

async function toBase64(field: string, stream: NodeJS.ReadableStream): Promise<string> {
  const parts: Buffer[] = [];
  let bytes = 0;
  for await (const part of stream) {
    bytes += part.length;
    if (bytes > CODE_LIMITS.uploadBytes) throw tooLarge(field, CODE_LIMITS.uploadBytes);
    parts.push(part as Buffer);
  }
  return Buffer.concat(parts).toString('base64');
}

/** Sorted and with fixed times, so that an unchanged directory hits the compilation cache. */
async function zipDirectory(field: string, root: string): Promise<NodeJS.ReadableStream> {
  const zip = new (await import('yazl')).default.ZipFile();
  const options = { mtime: new Date(2000, 0, 1) };
  const directories = [''];
  let bytes = 0;
  let count = 0;
  for (const directory of directories) {
    const entries = await readdir(join(root, directory), { withFileTypes: true });
    for (const entry of entries.filter(({ name }) => name !== '.git').sort((a, b) => (a.name < b.name ? -1 : 1))) {
      const path = join(directory, entry.name);
      if (++count > CODE_LIMITS.zipEntries) throw invalid(field, `more than ${CODE_LIMITS.zipEntries} files`);
      if (entry.isDirectory()) {
        directories.push(path);
        zip.addEmptyDirectory(path, options);
        continue;
      }
      if (!entry.isFile()) throw invalid(field, `${path} is a link or a special file; replace or remove it`);
      bytes += (await stat(join(root, path))).size;
      if (bytes > CODE_LIMITS.unpackedBytes) throw tooLarge(field, CODE_LIMITS.unpackedBytes);
      zip.addBuffer(await readFile(join(root, path)), path, options);
    }
  }
  zip.end();
  return zip.outputStream;
}

export async function readUpload(
  field: 'source' | 'data' | 'stdin',
  path: string,
): Promise<{ name?: string; base64: string }> {
  try {
    if (field === 'stdin')
      return { base64: await toBase64(field, path === '-' ? process.stdin : createReadStream(path)) };
    if ((await stat(path)).isDirectory()) return { base64: await toBase64(field, await zipDirectory(field, path)) };
    const base64 = await toBase64(field, createReadStream(path));
    return field === 'data' || /\.zip$/i.test(path) ? { base64 } : { name: basename(path), base64 };
  } catch (error) {
    throw error instanceof TaskOrgError
      ? error
      : invalid(field, `cannot read ${path}: ${toTaskOrgError(error).message}`);
  }
}
