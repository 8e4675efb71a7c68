import { buffer } from 'node:stream/consumers';
import type { ApiClient } from '../../../client/api-client.ts';
import { formatDuration } from '../../../model/human-units.ts';
import { escapeLine, escapeText } from '../../../model/terminal-text.ts';
import { bytes, note, print, time } from '../../../terminal/output.ts';
import type { PhaseResult } from '../model.ts';
import type { RunView } from '../schemas.ts';

/** As `docker run`: the program has no exit code of its own. */
const NO_RESULT = 125;

export const runPath = (id: string): string => `/v1/code/${encodeURIComponent(id)}`;

export const download = async (client: ApiClient, id: string, file: string): Promise<Buffer> =>
  buffer(await client.stream('GET', `${runPath(id)}/files/${file}`));

/** Exact bytes for a pipe or file; a terminal gets control characters escaped. */
export const writeOutput = (to: NodeJS.WriteStream, content: Buffer): Promise<unknown> =>
  new Promise((resolve) =>
    to.write(to.isTTY ? escapeText(content.toString().replaceAll('\r\n', '\n')) : content, resolve),
  );

export const describePhase = (result: PhaseResult | null): string =>
  result === null
    ? ''
    : [
        `exit ${result.exitCode}`,
        result.limit && `${result.limit} limit exceeded`,
        formatDuration(result.wallMs),
        result.cpuMs !== null && `CPU ${formatDuration(result.cpuMs)}`,
        result.peakMemoryBytes !== null && `peak ${bytes(result.peakMemoryBytes)}`,
        result.cached && 'cached',
      ]
        .filter(Boolean)
        .join(', ');

export function printRun(run: RunView): void {
  const fields = {
    ID: run.id,
    Status: run.status,
    Note: run.message,
    User: run.spec.user,
    Image: run.spec.image,
    Machine: run.node && `${run.node} (attempt ${run.attempt})`,
    Submitted: time(run.submittedAt),
    Compile: describePhase(run.compile),
    Execute: describePhase(run.execute),
    Files: run.files.map((file) => `${file.name} (${bytes(file.sizeBytes)})`).join(', '),
  };
  for (const [name, value] of Object.entries(fields)) if (value) print(`${`${name}:`.padEnd(11)}${escapeLine(value)}`);
}

/** Prints the output, or the result as JSON, and takes over the exit code. */
export async function waitForRun(client: ApiClient, id: string, asJson: boolean): Promise<void> {
  const poll = () => client.get<RunView>(`${runPath(id)}?wait=true`);
  let run = await poll();
  for (; run.finishedAt === null; run = await poll())
    note(`${run.id} is ${run.status}${run.message && `: ${run.message}`}`);
  const last = run.execute ?? run.compile;
  process.exitCode = last?.exitCode ?? NO_RESULT;
  if (asJson) return print(JSON.stringify(run));
  for (const { name, sizeBytes } of run.files)
    if (sizeBytes > 0 && /std(out|err)$/.test(name))
      await writeOutput(name === 'stdout' ? process.stdout : process.stderr, await download(client, run.id, name));
  if (run.status !== 'success')
    note([`${run.id} ${run.status}`, describePhase(last) || run.message].filter(Boolean).join(': '));
}
