import { runWorkerPool } from '../worker-pool.ts';
import { addCounts, findVolumeDefect, HUNT_SEEDS, type Outcome, runSeed, runSeeds, SEED_MS } from './campaign.ts';
import { NO_COUNTS } from './counts.ts';
import { VOLUME_DEFECTS, type VolumeDefect } from './defects.ts';

// `npm run simulate -- --volumes`: the replication protocol under faults.

/** Seeds per batch sent to a worker. */
const BATCH = 30;
const HOUR_MS = 3_600_000;

interface Batch {
  readonly seed: string;
  readonly from: number;
  readonly to: number;
}

const print = (line: string): void => void process.stdout.write(`${line}\n`);

export function workOnVolumes(): void {
  process.on('message', ({ seed, from, to }: Batch) => process.send?.(runSeeds(seed, from, to)));
}

export async function simulateVolumes(hours: number, seed: string, workers: number): Promise<number> {
  const startedAt = performance.now();
  const wanted = Math.ceil((hours * HOUR_MS) / SEED_MS);
  const counts = { ...NO_COUNTS };
  const broken: NonNullable<Outcome['broken']>[] = [];
  let [next, done] = [0, 0];
  await runWorkerPool<Batch, Outcome>({
    workers,
    args: ['--volumes', '--worker'],
    next: () => {
      if (broken.length > 0 || !(next < wanted)) return undefined;
      const from = next;
      next = Math.min(wanted, from + BATCH);
      return { seed, from, to: next };
    },
    answered: (outcome) => {
      addCounts(counts, outcome.counts);
      done += outcome.seeds;
      if (outcome.broken !== undefined) broken.push(outcome.broken);
    },
    failed: (_, code) => void broken.push({ seed, error: `a worker ended with code ${code}` }),
  });
  const [simulated, seconds] = [(done * SEED_MS) / HOUR_MS, (performance.now() - startedAt) / 1000];
  print(`${simulated.toFixed(1)} cluster-hours in ${seconds.toFixed(0)} s, seeds ${seed}-0 to ${seed}-${next - 1}`);
  const happened = Object.entries(counts);
  print(happened.map(([what, count]) => `${what} ${count}`).join(', '));
  for (const { seed: own, error } of broken)
    print(`BROKEN with seed ${own} (npm run simulate -- --volumes --replay ${own}): ${error}`);
  const never = happened.filter(([, count]) => count === 0).map(([what]) => what);
  if (never.length > 0) print(`never happened, so nothing is shown of it: ${never.join(', ')}`);
  else if (broken.length === 0) print('every invariant held');
  return broken.length + never.length === 0 ? 0 : 1;
}

export function replayVolumes(seed: string): number {
  try {
    runSeed(seed, undefined, print);
    return 0;
  } catch (error) {
    print(String(error));
    return 1;
  }
}

export function findVolumeDefects(names: readonly string[]): number {
  const all = Object.keys(VOLUME_DEFECTS) as VolumeDefect[];
  let survived = 0;
  print('| Defect | What it does | Seeds | Found by |\n| --- | --- | --: | --- |');
  for (const defect of all.filter((name) => names.length === 0 || names.includes(name))) {
    const { seeds, broken } = findVolumeDefect(defect);
    if (broken === undefined) survived++;
    const found = broken === undefined ? `over ${HUNT_SEEDS} | NOTHING` : `${seeds} | ${broken.error}`;
    print(`| \`${defect}\` | ${VOLUME_DEFECTS[defect]} | ${found} |`);
  }
  return survived === 0 ? 0 : 1;
}
