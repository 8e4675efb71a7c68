import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { ApiClient } from '#client/api-client.ts';
import { formatBytes } from '#model/human-units.ts';
import { note } from '#terminal/output.ts';
import type { ShipOptions } from '#features/compute/jobs/cli.ts';
import type { CheckedInputs } from '../client/inputs.ts';
import { type PreparedJob, prepareInputs, sendInputs } from '../client/upload.ts';
import { isStdinActive, saveStdin, stdinOrigin } from './stdin.ts';

export { isScript } from './script.ts';

const PROGRESS_MS = 2000;

async function sendWithProgress(client: ApiClient, inputs: CheckedInputs): Promise<string> {
  const total = formatBytes(inputs.sizeBytes);
  let sent = 0;
  const timer = setInterval(() => {
    if (sent < inputs.sizeBytes) return note(`uploading: ${formatBytes(sent)} of ${total}`);
    note(`uploaded ${total}; waiting for the cluster to store it`);
    clearInterval(timer);
  }, PROGRESS_MS);
  return await sendInputs(client, inputs, (bytes) => void (sent = bytes)).finally(() => clearInterval(timer));
}

async function takesStdin(asked: boolean | undefined, hasFiles: boolean): Promise<boolean> {
  if (asked !== undefined) return asked;
  const origin = stdinOrigin();
  if (origin === 'inherited' && hasFiles)
    note('standard input is shared with the calling script, so it is not sent; --stdin sends it');
  if (origin === 'none' || origin === 'inherited') return false;
  return origin === 'redirected' || (await isStdinActive());
}

async function upload(client: ApiClient, jobs: readonly PreparedJob[]): Promise<unknown[]> {
  const sent = new Map<string, string>();
  const ready: unknown[] = [];
  for (const { document, inputs } of jobs) {
    // Jobs of one file often have the same inputs.
    const key = JSON.stringify(inputs?.entries);
    if (inputs && !sent.has(key)) sent.set(key, await sendWithProgress(client, inputs));
    ready.push(inputs ? { ...(document as object), upload: sent.get(key) } : document);
  }
  return ready;
}

/** The directory is also removed if the command is interrupted. */
async function inTemporaryDirectory<T>(work: (dir: string) => Promise<T>): Promise<T> {
  const dir = mkdtempSync(join(tmpdir(), 'task-org-stdin-'));
  const remove = (): void => rmSync(dir, { recursive: true, force: true });
  const onSignal = (signal: NodeJS.Signals): void => {
    remove();
    process.kill(process.pid, signal);
  };
  process.once('SIGINT', onSignal).once('SIGTERM', onSignal);
  try {
    return await work(dir);
  } finally {
    process.off('SIGINT', onSignal).off('SIGTERM', onSignal);
    remove();
  }
}

/** Uploads the files of all jobs, after all have been checked. Returns the documents to submit. */
export async function ship(
  client: ApiClient,
  documents: readonly unknown[],
  { baseDir, stdin }: ShipOptions,
): Promise<unknown[]> {
  const prepare = async (fields: object): Promise<PreparedJob[]> => {
    const jobs: PreparedJob[] = [];
    for (const document of documents) jobs.push(await prepareInputs({ ...(document as object), ...fields }, baseDir));
    return jobs;
  };
  // Before standard input is read, so that a wrong path is reported at once.
  const jobs = await prepare({});
  const hasFiles = jobs.some(({ inputs }) => inputs !== undefined);
  if (!(await takesStdin(stdin, hasFiles))) return await upload(client, jobs);
  return await inTemporaryDirectory(async (dir) => {
    const path = join(dir, 'stdin');
    return await upload(client, (await saveStdin(path)) > 0 ? await prepare({ stdin: path }) : jobs);
  });
}
