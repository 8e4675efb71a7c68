import { readFile, writeFile } from 'node:fs/promises';
import { TaskOrgError } from '#model/errors.ts';
import { decodeText } from '#model/plain-text.ts';
import { formatRecoveryKey, parseRecoveryKey } from '../recovery-key.ts';

/** Undefined if the file does not exist. Throws invalid_input if it is unreadable or holds no key. */
export async function readKeyFile(path: string): Promise<Uint8Array | undefined> {
  let text: string;
  try {
    text = decodeText(await readFile(path));
  } catch (cause) {
    if ((cause as NodeJS.ErrnoException).code === 'ENOENT') return undefined;
    throw new TaskOrgError('invalid_input', `--key-file ${path} cannot be read: ${(cause as Error).message}`, {
      cause,
    });
  }
  try {
    return parseRecoveryKey(text);
  } catch (cause) {
    const { message, hint = '' } = cause as TaskOrgError;
    throw new TaskOrgError('invalid_input', `--key-file ${path}: ${message}`, { cause, hint });
  }
}

/** Creates a file that only its owner can read. Never overwrites one. */
export async function writeKeyFile(path: string, key: Uint8Array): Promise<void> {
  try {
    await writeFile(path, `${formatRecoveryKey(key)}\n`, { mode: 0o600, flag: 'wx', flush: true });
  } catch (cause) {
    throw new TaskOrgError('invalid_input', `--key-file ${path} cannot be written: ${(cause as Error).message}`, {
      cause,
      hint: 'nothing was changed; name a file in an existing directory',
    });
  }
}
