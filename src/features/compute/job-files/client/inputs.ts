import { constants, type Stats } from 'node:fs';
import { access, lstat, readdir, realpath, stat } from 'node:fs/promises';
import { join, resolve } from 'node:path';
import { expandHome } from '#adapters/host/text-file.ts';
import { type FieldIssue, TaskOrgError } from '#model/errors.ts';
import { bytesOfName, printableOf } from '#model/file-names.ts';
import { formatBytes } from '#model/human-units.ts';
import { MAX_ISSUES } from '#model/schema-check.ts';
import { type Packable, packFiles, readFiles } from '#services/archive/pack.ts';
import { inputNameOf, STDIN_ENTRY } from '#features/compute/jobs/model.ts';
import { INPUT_LIMITS } from '../model.ts';

// Reads a job's inputs on the client's machine.

export interface InputPath {
  readonly path: string;
  /** The field of the document, for error messages. */
  readonly field: string;
  /** A script and standard input must be files. A script becomes executable. */
  readonly role: 'input' | 'script' | 'stdin';
}

export interface CheckedInputs {
  /** The entries at the top of the work directory. `source` is an absolute path. */
  readonly entries: readonly { readonly name: string; readonly source: string; readonly role: InputPath['role'] }[];
  readonly sizeBytes: number;
}

const refusal = (message: string): TaskOrgError => new TaskOrgError('invalid_input', message);

function unreadable(path: string, cause: unknown): TaskOrgError {
  const { code, message } = cause as NodeJS.ErrnoException;
  if (code === 'ENOENT' || code === 'ENOTDIR') return refusal(`${path} does not exist`);
  return refusal(`${path} cannot be read: ${code === 'EACCES' ? 'permission denied' : message}`);
}

/** Looks at every file without reading it. Throws invalid_input, naming each path that is missing, unreadable or too large. */
export async function checkInputs(
  paths: readonly InputPath[],
  baseDir: string,
  limits: { readonly sizeBytes: number; readonly entries: number } = INPUT_LIMITS,
): Promise<CheckedInputs> {
  const entries = new Map<string, CheckedInputs['entries'][number]>();
  let [count, sizeBytes] = [0, 0];

  /** Both paths are in printable form. */
  async function measure(path: string, shown: string): Promise<void> {
    const raw = bytesOfName(path);
    const fail = (cause: unknown) => Promise.reject(unreadable(shown, cause));
    const found = await lstat(raw).catch(fail);
    if (++count > limits.entries) throw refusal(`${shown} takes the inputs over the limit of ${limits.entries} files`);
    if (found.isDirectory())
      for (const child of (await readdir(raw, 'buffer').catch(fail)).map(printableOf))
        await measure(join(path, child), join(shown, child));
    else if (found.isFile()) {
      await access(raw, constants.R_OK).catch(fail);
      if (sizeBytes + found.size > limits.sizeBytes)
        throw refusal(
          `${shown} (${formatBytes(found.size)}) takes the inputs over the limit of ${formatBytes(limits.sizeBytes)}; put large data into a volume or the image`,
        );
      sizeBytes += found.size;
    } else if (!found.isSymbolicLink()) throw refusal(`${shown} is not a file, a directory or a symbolic link`);
  }

  async function add(name: string, source: string, shown: string, role: InputPath['role']): Promise<void> {
    if (entries.get(name)?.source === source) return;
    if (entries.has(name) || (name === STDIN_ENTRY && role !== 'stdin'))
      throw refusal(
        `${shown} would be a second ${name} in the work directory; ship the directory that holds it instead`,
      );
    await measure(printableOf(source), printableOf(shown));
    entries.set(name, { name, source, role });
  }

  const details: FieldIssue[] = [];
  for (const { path, field, role } of paths)
    try {
      const full = resolve(baseDir, expandHome(path));
      const fail = (cause: unknown) => Promise.reject(unreadable(path, cause));
      const found: Stats = await stat(full).catch(fail);
      if (!found.isFile() && (role !== 'input' || !found.isDirectory()))
        throw refusal(`${path} is not a regular file${role === 'input' ? ' or a directory' : ''}`);
      // A link that is named is followed. Links inside a directory are shipped as links.
      const source = await realpath(full);
      const name = role === 'stdin' ? STDIN_ENTRY : inputNameOf(path);
      if (name !== '.') await add(name, source, path, role);
      else
        for (const child of await readdir(source).catch(fail))
          await add(child, join(source, child), join(path, child), role);
    } catch (error) {
      if (!(error instanceof TaskOrgError)) throw error;
      if (details.push({ path: field, message: error.message }) >= MAX_ISSUES) break;
    }
  if (details.length > 0)
    throw new TaskOrgError('invalid_input', 'the files cannot be shipped; nothing was submitted', { details });
  return { entries: [...entries.values()], sizeBytes };
}

/** A tar archive of the work directory. `onBytes` gets the total that has been read so far. */
export function packInputs({ entries }: CheckedInputs, onBytes: (bytes: number) => void = () => {}) {
  async function* items(): AsyncGenerator<Packable | Uint8Array> {
    let bytes = 0;
    for (const { name, source, role } of entries)
      for await (const item of readFiles(source, name))
        if (item instanceof Uint8Array) {
          yield item;
          onBytes((bytes += item.length));
        } else yield role === 'script' ? { ...item, mode: item.mode | 0o111 } : item;
  }
  return packFiles(items(), (path) => path);
}
