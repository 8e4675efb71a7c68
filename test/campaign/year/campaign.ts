import { setTimeout as delay } from 'node:timers/promises';
import { until } from '#chaos/scenario/until.ts';
import { watchOverlaps } from '#test/fixtures/home.ts';
import { asFinding, checkBackups, putBack, untilCalm } from './checks.ts';
import { followUp, PLAYS, settleGit, type Turn } from './commands.ts';
import { STRIKES } from './faults.ts';
import { INCIDENT_PLAYS } from './incidents.ts';
import { Finding, type FindingKind, findGrowth, findLoss, type Rewind, type Usage } from './oracle.ts';
import {
  type Choices,
  describeStep,
  isIncident,
  PROJECTS,
  type Step,
  scheduleYear,
  startsTestStack,
} from './schedule.ts';
import { Site, type SiteOptions } from './site.ts';
import { checkAfterTestStacks } from './test-stacks.ts';
import { measureUsage } from './usage.ts';

const SERVICES = 3 * PROJECTS.length;
const VOLUMES = 2 * PROJECTS.length;
const FOLLOW_UP_MS = 120_000;
/** For what only a stopped replica has used. */
const RELEASE_MS = 60_000;
/** A spare copy is deleted after 10 minutes. */
const CLEAN_UP_MS = 13 * 60_000;
/** A deleted file is restored after every third step. */
const PUT_BACK_EVERY = 3;

export interface YearOptions extends Omit<SiteOptions, 'followsGit'>, Choices {
  /** Whether it waits at the end for spare copies and containers to go. */
  readonly checksCleanUp: boolean;
  readonly keep: boolean;
  readonly log: (message: string) => void;
}

export interface YearReport {
  readonly seed: string;
  readonly machines: number;
  /** Those that ended without a finding. */
  readonly steps: readonly { readonly step: string; readonly seconds: number; readonly usage: Usage }[];
  readonly acknowledged: number;
  readonly finding?: {
    readonly kind: FindingKind;
    readonly step: string;
    readonly message: string;
    readonly evidence: string;
  };
}

type Rewinds = Map<string, Rewind[]>;

/** A command may fail only if it meets a fault. Returns the tasks whose data it may have replaced. */
async function play(site: Site, step: Step, rewinds: Rewinds): Promise<string[]> {
  const { kind, from, project, fault } = step;
  let struck: Promise<unknown> | undefined;
  const restored: string[] = [];
  const arm = async (): Promise<void> => {
    if (fault === undefined || struck !== undefined) return;
    struck = delay(fault.afterMs).then(() => STRIKES[fault.kind](site, fault.machine, step));
    struck.catch(() => {});
  };
  const turn: Turn = {
    ...{ ...step, site, arm },
    run: (...args) => arm().then(() => site.must(from, args, project)),
    expectBranches: () => void restored.push(`${project}-app`, `${project}-db`),
    expectRewind: (leastCount) => {
      restored.push(`${project}-app`);
      rewinds.set(project, [{ fromMs: Date.now(), toMs: Number.POSITIVE_INFINITY, leastCount }]);
    },
  };
  await (isIncident(kind) ? INCIDENT_PLAYS[kind] : PLAYS[kind])(turn).catch((error: Error) => {
    if (struck === undefined || error instanceof Finding) asFinding('failed')(error);
  });
  await struck;
  const next = followUp(step);
  if (next)
    await until(next.join(' '), FOLLOW_UP_MS, () => site.must(from, next, project).then(() => true), 3000).catch(
      asFinding('failed'),
    );
  await settleGit(turn).catch(asFinding('failed'));
  if (startsTestStack(kind)) await checkAfterTestStacks(turn);
  return restored;
}

function untilOnly(site: Site, most: Partial<Usage>, timeoutMs: number): Promise<Usage> {
  const isClean = async (): Promise<Usage> => {
    const usage = await measureUsage(site);
    const surplus = (Object.keys(most) as (keyof Usage)[]).filter((key) => usage[key] > (most[key] ?? 0));
    if (surplus.length > 0)
      throw new Error(surplus.map((key) => `${usage[key]} ${key} instead of ${most[key]}`).join(', '));
    return usage;
  };
  return until('nothing is left over', timeoutMs, isClean, timeoutMs / 30).catch(asFinding('leftover'));
}

/** The number of each project's writes that earlier steps have judged, with the restores that they knew of. */
const judged = new WeakMap<Site, Map<string, number>>();

async function playAndCheck(site: Site, step: Step): Promise<Usage> {
  const rewinds: Rewinds = new Map();
  const stopWatching = watchOverlaps(site.lab, site.machines);
  try {
    await untilCalm(site, step.from, await play(site, step, rewinds));
    await checkBackups(site);
    if (step.number % PUT_BACK_EVERY === 0)
      await putBack(site, step.from, step.project, `photo-after-${step.number}`).catch(asFinding('false-calm'));
    return await untilOnly(site, { runningContainers: SERVICES, mounts: VOLUMES }, RELEASE_MS);
  } finally {
    // These take precedence, since any other finding may follow from them.
    checkSafety(site, stopWatching().overlaps, rewinds);
  }
}

function checkSafety(site: Site, overlaps: readonly string[], rewinds: Rewinds): void {
  if (overlaps.length > 0) throw new Finding('overlap', `${overlaps} ran twice`);
  const counts = judged.get(site) ?? new Map<string, number>();
  judged.set(site, counts);
  for (const name of site.home.names) {
    const writes = site.home.writesOf(name);
    // The last judged write is the reference for the first new one.
    const loss = findLoss(writes.slice(Math.max(0, (counts.get(name) ?? 0) - 1)), rewinds.get(name) ?? []);
    counts.set(name, writes.length);
    if (loss !== undefined) throw new Finding('lost', `${name}: ${loss}`);
  }
}

/** Stops at the first finding. Throws if the home cannot be set up. */
export async function runYear(options: YearOptions): Promise<YearReport> {
  const { seed, machines, log } = options;
  const site = new Site({ ...options, followsGit: options.kinds.some((kind) => kind.endsWith('push')) });
  const steps: YearReport['steps'][number][] = [];
  const report = (): YearReport => {
    const acknowledged = site.home.names.reduce((sum, name) => sum + site.home.writesOf(name).length, 0);
    return { seed, machines, steps, acknowledged };
  };
  let current = 'the start';
  const interrupted = (): void => void site.down().finally(() => process.exit(130));
  process.once('SIGINT', interrupted).once('SIGTERM', interrupted);
  try {
    await site.up();
    await untilCalm(site, 1);
    for (const step of scheduleYear(options)) {
      current = describeStep(step);
      site.note(`== ${current}`);
      const began = Date.now();
      const usage = await playAndCheck(site, step);
      steps.push({ step: current, seconds: Math.round((Date.now() - began) / 1000), usage });
      log(
        `${current}: ${steps.at(-1)?.seconds} s; ${Object.entries(usage)
          .map(([key, value]) => `${value} ${key}`)
          .join(', ')}`,
      );
      const growth = findGrowth(steps.map((one) => one.usage));
      if (growth !== undefined) throw new Finding('growth', growth);
    }
    current = 'the end';
    if (options.checksCleanUp) await untilOnly(site, { containers: SERVICES, copies: 2 * VOLUMES }, CLEAN_UP_MS);
    return report();
  } catch (error) {
    const evidence = await site.saveEvidence(seed).catch(String);
    if (!(error instanceof Finding))
      throw new Error(`at ${current}: ${(error as Error).message}; see ${evidence}`, { cause: error });
    return { ...report(), finding: { kind: error.kind, step: current, message: error.message, evidence } };
  } finally {
    process.off('SIGINT', interrupted).off('SIGTERM', interrupted);
    if (!options.keep) await site.down();
  }
}
