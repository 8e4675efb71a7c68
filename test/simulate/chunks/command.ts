import { runWorkerPool } from '../worker-pool.ts';
import { add, ALL_DEFECTS, HUNT_RUNS, findChunkDefect, type Outcome, runInterleavings } from './campaign.ts';
import { type Counts, NO_COUNTS } from './counts.ts';
import { CHUNK_DEFECTS, type ChunkDefect } from './defects.ts';
import { runInterleaving } from './interleaving.ts';

// `npm run simulate -- --chunks`: backups, collections and failures in any order.

/** Interleavings per batch sent to a worker. */
const SLICE = 500;

export interface ChunkSettings {
  readonly runs: number;
  readonly seed: string;
  readonly workers: number;
}

interface Slice {
  readonly seed: string;
  readonly from: number;
  readonly to: number;
}
type Answer = Outcome & { readonly cpuMs: number };

/** The worker process: runs each batch that it receives and reports the outcome. */
export function workOnChunks(): void {
  // Expected errors are thrown constantly, and their stack traces are never read.
  Error.stackTraceLimit = 0;
  process.on('message', ({ seed, from, to }: Slice) => {
    const before = process.cpuUsage();
    void runInterleavings(seed, from, to).then((outcome) => {
      const { user, system } = process.cpuUsage(before);
      process.send?.({ ...outcome, cpuMs: (user + system) / 1000 } satisfies Answer);
    });
  });
}

export async function simulateChunks({ runs, seed, workers }: ChunkSettings): Promise<number> {
  const startedAt = performance.now();
  const counts: Counts = { ...NO_COUNTS };
  const broken: NonNullable<Outcome['broken']>[] = [];
  let [next, done, cpuMs] = [0, 0, 0];
  await runWorkerPool<Slice, Answer>({
    workers,
    args: ['--chunks', '--worker'],
    next: () => {
      if (broken.length > 0 || next >= runs) return undefined;
      const from = next;
      next = Math.min(runs, from + SLICE);
      return { seed, from, to: next };
    },
    answered: (answer) => {
      add(counts, answer.counts);
      if (answer.broken !== undefined) broken.push(answer.broken);
      done += answer.runs;
      cpuMs += answer.cpuMs;
    },
    failed: (_, code) => void broken.push({ seed, error: `a worker ended with code ${code}` }),
  });
  const seconds = (performance.now() - startedAt) / 1000;
  const happened = Object.entries(counts);
  process.stdout.write(
    `${done} interleavings in ${seconds.toFixed(0)} s (${(done / seconds).toFixed(0)} a second; ${((done * 1000) / cpuMs).toFixed(0)} in a second of processor), seeds ${seed}-0 to ${seed}-${next - 1}\n${happened.map(([what, count]) => `${what} ${count}`).join(', ')}\n`,
  );
  for (const { seed: own, error } of broken)
    process.stdout.write(`BROKEN with seed ${own} (npm run simulate -- --chunks --replay ${own}): ${error}\n`);
  const never = happened.filter(([, count]) => count === 0).map(([what]) => what);
  if (never.length > 0) process.stdout.write(`never happened, so nothing is shown of it: ${never.join(', ')}\n`);
  else if (broken.length === 0) process.stdout.write('no live chunk was lost, and no garbage stayed\n');
  return broken.length + never.length === 0 ? 0 : 1;
}

export async function replayChunks(seed: string): Promise<number> {
  try {
    await runInterleaving(seed, undefined, (line) => void process.stdout.write(`${line}\n`));
    return 0;
  } catch (error) {
    process.stdout.write(`${String(error)}\n`);
    return 1;
  }
}

export async function findChunkDefects(names: readonly string[]): Promise<number> {
  let survived = 0;
  process.stdout.write('| Defect | What it does | Interleavings | Found by |\n| --- | --- | --: | --- |\n');
  for (const defect of ALL_DEFECTS.filter((name) => names.length === 0 || names.includes(name)) as ChunkDefect[]) {
    const { runs, error } = await findChunkDefect(defect);
    if (error === '') survived += 1;
    const found = error === '' ? `over ${HUNT_RUNS} | NOTHING` : `${runs} | ${error}`;
    process.stdout.write(`| \`${defect}\` | ${CHUNK_DEFECTS[defect]} | ${found} |\n`);
  }
  return survived === 0 ? 0 : 1;
}
