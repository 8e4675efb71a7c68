import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Cluster } from './cluster.ts';
import { Deletions } from './deletions.ts';
import { formatSequence, type Report, type SequenceReport, Tally } from './report.ts';
import { isDeletion, type Plan, planOf } from './schedule.ts';
import { Session, Violation } from './session.ts';
import { Steps } from './steps.ts';
import { emptyTrash } from './trash.ts';

export interface CommandsOptions {
  readonly seeds: readonly string[];
  /** The build under test. */
  readonly dist: string;
  /** Sequences that run at a time. */
  readonly parallel: number;
  /** Where the peers' logs and all transcripts are written at the end. */
  readonly logDir?: string | undefined;
  readonly signal?: AbortSignal;
  readonly onSequence?: (sequence: SequenceReport) => void;
}

async function playSteps(session: Session, [first, ...others]: Plan['steps']): Promise<void> {
  const steps = new Steps(session);
  const deletions = new Deletions(session, steps);
  /** Backups fail during this many more steps. */
  let stepsLeft = 0;
  try {
    if (first && !isDeletion(first)) await steps.first(first);
    for (const step of others) {
      if (isDeletion(step)) await deletions.prepare(step);
      if (step.fault?.kind === 'failing-backups' && (await session.obstructBackups())) stepsLeft = step.fault.steps;
      await (isDeletion(step) ? deletions.play(step) : steps.play(step));
      if (--stepsLeft === 0) session.repairBackups();
    }
  } finally {
    session.repairBackups();
  }
  await steps.last();
  await session.checkKept();
}

async function playSequence(
  cluster: Cluster,
  name: string,
  seed: string,
  tally: Tally,
  transcripts: Map<string, readonly string[]>,
): Promise<SequenceReport> {
  const { shape, steps } = planOf(seed);
  const session = new Session(cluster, name, shape, tally);
  transcripts.set(seed, session.transcript);
  session.log(JSON.stringify(shape));
  cluster.listeners.set(name, session.application);
  try {
    await playSteps(session, steps);
  } catch (error) {
    if (!(error instanceof Violation))
      session.report('error', error instanceof Error ? `${error.stack}` : String(error));
  }
  cluster.listeners.delete(name);
  const { findings, transcript, application } = session;
  const report = {
    seed,
    findings: [...findings],
    transcript: [...transcript],
    acknowledged: application.writes.acknowledged,
  };
  // This keeps the cluster small. A project that stays does no harm.
  await cluster.whole;
  await session
    .execute({ args: ['compose', '-p', name, 'down', '-v', '--yes'], cwd: session.project.dir })
    .then(() => emptyTrash(session))
    .catch(() => {});
  return report;
}

/** Plays each seed's sequence as a project of its own in one cluster. Throws if that cannot be started, or a peer does not return. */
export async function runCommands({
  seeds,
  dist,
  parallel,
  logDir,
  signal,
  onSequence,
}: CommandsOptions): Promise<Report> {
  const startedAt = performance.now();
  const cluster = new Cluster(dist);
  const tally = new Tally();
  const sequences: SequenceReport[] = [];
  const transcripts = new Map<string, readonly string[]>();
  const waiting = seeds.entries();
  const work = async (): Promise<void> => {
    cluster.active += 1;
    for (const [i, seed] of waiting) {
      // No project's name is the start of another's.
      const sequence = await playSequence(cluster, `shop${i}x`, seed, tally, transcripts);
      sequences.push(sequence);
      onSequence?.(sequence);
    }
    cluster.active -= 1;
  };
  const interrupted = new Promise((resolve) => signal?.addEventListener('abort', resolve));
  try {
    await cluster.start();
    await Promise.race([Promise.all(Array.from({ length: parallel }, work)), interrupted]);
    if (logDir !== undefined) {
      mkdirSync(logDir, { recursive: true });
      for (const [node, text] of cluster.logs) writeFileSync(join(logDir, `node${node}.log`), text);
      const all = [...transcripts].map(([seed, transcript]) => formatSequence({ seed, transcript }));
      writeFileSync(join(logDir, 'sequences.log'), all.join('\n'));
    }
    const unsupported = [...new Set([...cluster.engines.values()].flatMap((engine) => [...engine.unsupported]))];
    const seconds = Math.round((performance.now() - startedAt) / 1000);
    return { sequences: [...sequences], tally, peerKills: cluster.kills.length, seconds, unsupported };
  } finally {
    await cluster.close();
  }
}
