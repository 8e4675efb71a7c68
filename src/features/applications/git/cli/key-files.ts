import { X509Certificate } from 'node:crypto';
import { createReadStream } from 'node:fs';
import { readInput } from '#adapters/host/text-file.ts';
import { TaskOrgError } from '#model/errors.ts';
import { readUpTo } from '#model/read-up-to.ts';
import { unreadable } from '#terminal/typed-input.ts';
import { protocolOf } from '../url.ts';

// Reads the keys and certificates that the flags of `git add` and `git set` name.

const MAX_DER_BYTES = 64 * 1024;

export const readFlagFile = (flag: string, file: string): Promise<string> =>
  readInput(file).catch((error: Error) => Promise.reject(unreadable(flag, error.cause)));

/** Resolves with PEM. The file may also be one certificate in DER, as Windows and macOS export it. */
export async function readCertificates(file: string): Promise<string> {
  try {
    return await readInput(file);
  } catch (error) {
    const { cause } = error as Error;
    if (cause !== undefined) throw unreadable('--ca-file', cause);
  }
  try {
    return new X509Certificate(await readUpTo(createReadStream(file), MAX_DER_BYTES)).toString();
  } catch {
    throw new TaskOrgError('invalid_input', '--ca-file: expected certificates in PEM, or a file with one in DER');
  }
}

/** The API accepts a key with any URL, because a restore sends all that a repository once had. */
export function checkKeyUse(sshKeyFile: string | undefined, url: string | undefined): void {
  if (sshKeyFile !== undefined && url !== undefined && protocolOf(url) !== 'ssh')
    throw new TaskOrgError('invalid_input', '--ssh-key-file: it is only for an SSH URL', {
      hint: 'use the URL git@HOST:PATH, or --token-file',
    });
}
