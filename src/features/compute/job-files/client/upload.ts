import { open } from 'node:fs/promises';
import { extname, resolve } from 'node:path';
import { json } from 'node:stream/consumers';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { OnBytes } from '#model/progress.ts';
import { isRecord } from '#model/schema-check.ts';
import type { Uploaded } from '../schemas.ts';
import { type CheckedInputs, checkInputs, type InputPath, packInputs } from './inputs.ts';

/** For scripts without a `#!` line. */
const INTERPRETERS: Readonly<Record<string, string>> = {
  '.sh': 'sh',
  '.bash': 'bash',
  '.py': 'python3',
  '.js': 'node',
  '.mjs': 'node',
};

export const hasInterpreter = (path: string): boolean => Object.hasOwn(INTERPRETERS, extname(path));

async function headOf(path: string): Promise<string> {
  const file = await open(path);
  const { buffer } = await file.read(Buffer.alloc(256), 0, 256, 0).finally(() => file.close());
  return buffer.toString('latin1');
}

/** The first bytes of a file say whether the kernel can run it. */
export async function programKindOf(path: string): Promise<'script' | 'binary' | 'none'> {
  const head = await headOf(path);
  return head.startsWith('#!') ? 'script' : head.startsWith('\x7fELF') ? 'binary' : 'none';
}

export interface PreparedJob {
  readonly document: unknown;
  /** Undefined if the document names no local file. */
  readonly inputs: CheckedInputs | undefined;
}

/** Checks the local files that a job document names, relative to `baseDir`. Sends nothing. */
export async function prepareInputs(document: unknown, baseDir: string): Promise<PreparedJob> {
  if (!isRecord(document) || document.upload !== undefined) return { document, inputs: undefined };
  const { script, stdin, inputs = [] } = document;
  // The peer reads a name such as 2024 as text. Values of other types are left for its check of the document.
  const named = (path: unknown, field: string, role: InputPath['role']): InputPath[] =>
    ['string', 'number', 'boolean'].includes(typeof path) ? [{ path: String(path), field, role }] : [];
  const paths = [
    ...named(script, 'script', 'script'),
    ...[inputs].flat().flatMap((path, i) => named(path, `inputs[${i}]`, 'input')),
    ...named(stdin, 'stdin', 'stdin'),
  ];
  if (paths.length === 0) return { document, inputs: undefined };
  const checked = await checkInputs(paths, baseDir);
  if (typeof script !== 'string' || document.command !== undefined) return { document, inputs: checked };
  if (/^#![^\n]*\r\n/.test(await headOf(resolve(baseDir, script))))
    throw new TaskOrgError('invalid_input', `${script} has Windows line endings, so its #! line would not work`, {
      hint: 'save it with Unix line endings, as dos2unix does',
    });
  if ((await programKindOf(resolve(baseDir, script))) !== 'none') return { document, inputs: checked };
  if (!hasInterpreter(script))
    throw new TaskOrgError('invalid_input', `${script} does not start with a #! line; nothing was submitted`, {
      hint: "add one, such as #!/bin/sh, or name the interpreter in a job file's command",
    });
  return { document: { ...document, command: [INTERPRETERS[extname(script)]] }, inputs: checked };
}

/** Returns the id of the upload, which is on two machines by then. */
export async function sendInputs(
  client: Pick<ApiClient, 'stream'>,
  inputs: CheckedInputs,
  onProgress: OnBytes = () => {},
): Promise<string> {
  const archive = packInputs(inputs, (bytes) => onProgress(bytes, inputs.sizeBytes));
  const answer = await client.stream('POST', '/v1/job-inputs', { 'content-type': 'application/x-tar' }, archive);
  return ((await json(answer)) as Uploaded).upload;
}

/** Uploads the local files that a job document names, and returns the document to submit. */
export async function uploadInputs(
  client: Pick<ApiClient, 'stream'>,
  job: unknown,
  {
    baseDir = '.',
    onProgress,
  }: { readonly baseDir?: string | undefined; readonly onProgress?: OnBytes | undefined } = {},
): Promise<unknown> {
  const { document, inputs } = await prepareInputs(job, baseDir);
  return inputs ? { ...(document as object), upload: await sendInputs(client, inputs, onProgress) } : document;
}
