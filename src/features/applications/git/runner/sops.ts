import { readFile, writeFile } from 'node:fs/promises';
import { tryProgram } from '#adapters/process/run-program.ts';
import { TaskOrgError } from '#model/errors.ts';
import { parseJson } from '#model/json.ts';
import { isRecord } from '#model/schema-check.ts';
import { GIT_LIMITS } from '../model.ts';

/** An encrypted file with such a suffix stands in for the plain one, which `.gitignore` usually excludes. */
export const ENCRYPTED_SUFFIXES = ['.enc', '.sops'];
const TIMEOUT_MS = 120_000;
/** A file may name key servers. This proxy address keeps sops from reaching them, since nothing listens there. */
const NO_NETWORK = 'http://127.0.0.1:1';

/** Each format of SOPS has this field: as a key of YAML, JSON or INI, or as `sops_mac` in a file of variables. */
export const isEncrypted = (bytes: Buffer): boolean =>
  bytes.includes('ENC[AES256_GCM,') &&
  /^[ \t]*("mac"|(sops_)?mac)[ \t]*[:=][ \t]*"?ENC\[AES256_GCM,/m.test(bytes.toString('latin1'));

/** sops would judge by the name, which says nothing for `.env.enc`. */
function formatOf(text: string, name: string): string {
  if (/^sops_mac=/m.test(text)) return 'dotenv';
  if (/^\[sops\]/m.test(text)) return 'ini';
  const json = parseJson(text);
  if (!isRecord(json)) return 'yaml';
  return Object.keys(json).sort().join() === 'data,sops' && !name.endsWith('.json') ? 'binary' : 'json';
}

/** sops checks the file's MAC, so a changed value is an error. `name` is for messages. */
export async function decryptInPlace(path: string, name: string, key: string | undefined): Promise<void> {
  if (key === undefined)
    throw new TaskOrgError('refused', `${name} is encrypted with SOPS, and the cluster has no key for it`, {
      hint: 'give it an age key with task-org git set REPOSITORY --sops-key-file FILE',
    });
  const format = formatOf(await readFile(path, 'utf8'), name);
  const env = {
    ...{ PATH: process.env.PATH, HOME: '/nonexistent', SOPS_AGE_KEY: key, SOPS_GPG_EXEC: 'false' },
    ...{ HTTP_PROXY: NO_NETWORK, HTTPS_PROXY: NO_NETWORK, AWS_EC2_METADATA_DISABLED: 'true' },
  };
  const command = ['sops', '--config', '/dev/null', '--decrypt', '--input-type', format, '--output-type', format, path];
  const { stdout, exitCode, failure } = await tryProgram(command, {
    env,
    encoding: 'latin1',
    timeoutMs: TIMEOUT_MS,
    maxOutputBytes: GIT_LIMITS.sizeBytes,
  });
  if (failure?.kind === 'missing')
    throw new TaskOrgError('no_runtime', `${name} is encrypted, and the master lacks the program sops`, {
      hint: 'install it on every machine',
    });
  // 128 is the exit code for a file without a fitting key. The error output is not shown, since it may quote values.
  const reason =
    exitCode === 128 ? "it is not encrypted for the cluster's age key" : 'it is damaged, or was edited without sops';
  if (failure !== undefined)
    throw new TaskOrgError(exitCode === 128 ? 'refused' : 'invalid_input', `sops cannot decrypt ${name}: ${reason}`, {
      retryable: failure.kind === 'timeout',
    });
  await writeFile(path, stdout, 'latin1');
}
