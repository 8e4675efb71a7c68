import { type Finding, RULES, type Rule } from './oracle.ts';
import { generateProject, type Project } from './project.ts';
import { Site, type SiteOptions } from './site.ts';
import { formatStep, formatSteps, generateSteps, parseSteps, shorterLists, type Step } from './steps.ts';
import { type StepResult, Trial } from './trial.ts';

/** Also the most that a finding needs before it is shrunk. */
const STEPS_PER_PROJECT = 12;

export interface DockerOptions extends SiteOptions {
  readonly seed: string;
  readonly steps: number;
  /** Instead of random steps: these, on the project of exactly this seed. */
  readonly play?: string | undefined;
  /** Goes on after a finding, and reports the first of each rule. */
  readonly keepsGoing?: boolean;
  /** How many shorter lists of steps are tried for each finding. */
  readonly shrinks: number;
  /** Ends the run before its next step. */
  readonly signal?: AbortSignal;
  readonly log: (message: string) => void;
}

export interface Failure extends Finding {
  readonly area: string;
  /** With `steps`, the values of `--seed` and `--play` that repeat it. */
  readonly seed: string;
  readonly steps: string;
  readonly evidence: string;
}

export interface DockerReport {
  readonly seed: string;
  projects: number;
  steps: number;
  seconds: number;
  acknowledged: number;
  refused: number;
  failedOver: number;
  /** Services that did not fail over. */
  waited: number;
  readonly failures: Failure[];
}

interface Script {
  readonly seed: string;
  readonly project: Project;
  readonly steps: readonly Step[];
}

function scriptsOf({ seed, steps: total, play }: DockerOptions): Script[] {
  if (play !== undefined) {
    const project = generateProject(seed);
    return [{ seed, project, steps: parseSteps(play, project) }];
  }
  const scripts: Script[] = [];
  for (let left = total; left > 0;) {
    const own = `${seed}.${scripts.length + 1}`;
    const project = generateProject(own);
    const steps = generateSteps(own, project, Math.min(left, STEPS_PER_PROJECT));
    scripts.push({ seed: own, project, steps });
    left -= steps.length;
  }
  return scripts;
}

function describeResult({ wasRefused, failedOver, waiting }: StepResult): string {
  const notes = [
    ...(wasRefused ? ['refused'] : []),
    ...failedOver.map((id) => `${id} failed over`),
    ...waiting.map((id) => `${id} waits for its machine`),
  ];
  return notes.map((note) => `, ${note}`).join('');
}

class Campaign {
  readonly report: DockerReport;
  readonly #site: Site;
  readonly #options: DockerOptions;
  /** With the rules that have a finding already. */
  readonly #unjudged = new Set<Rule>();
  #trials = 0;

  constructor(site: Site, options: DockerOptions) {
    this.#site = site;
    this.#options = options;
    this.report = {
      seed: options.seed,
      projects: 0,
      steps: 0,
      seconds: 0,
      acknowledged: 0,
      refused: 0,
      failedOver: 0,
      waited: 0,
      failures: [],
    };
  }

  get isOver(): boolean {
    return this.report.failures.length > 0 && !this.#options.keepsGoing;
  }

  async play(script: Script, isLast: boolean): Promise<void> {
    const { report } = this;
    const { log, shrinks } = this.#options;
    const earlier = report.failures.length;
    const trial = await this.#begin(script.project);
    report.projects += 1;
    for (const [index, step] of script.steps.entries()) {
      this.#options.signal?.throwIfAborted();
      const startedAt = Date.now();
      const result = await trial.play(step, this.#unjudged);
      const seconds = (Date.now() - startedAt) / 1000;
      this.#count(result, seconds);
      log(`${report.steps} (${script.seed}) ${formatStep(step)}: ${seconds.toFixed(1)} s${describeResult(result)}`);
      for (const finding of result.findings)
        if (!this.#unjudged.has(finding.rule))
          await this.#record(finding, script.seed, script.steps.slice(0, index + 1));
      if (this.isOver) break;
    }
    report.acknowledged += trial.acknowledged;
    const found = shrinks > 0 ? report.failures.slice(earlier) : [];
    if (found.length > 0 || !(isLast || this.isOver)) await trial.end();
    for (const [index, failure] of found.entries())
      report.failures[earlier + index] = await this.#shrink(failure, script.project);
  }

  async #begin(project: Project): Promise<Trial> {
    this.#options.signal?.throwIfAborted();
    this.#trials += 1;
    const trial = new Trial(this.#site, `p${this.#trials}`, project);
    await trial.begin();
    return trial;
  }

  #count({ wasRefused, failedOver, waiting }: StepResult, seconds: number): void {
    const { report } = this;
    report.steps += 1;
    report.seconds += seconds;
    report.refused += Number(wasRefused);
    report.failedOver += failedOver.length;
    report.waited += waiting.length;
  }

  async #record(finding: Finding, seed: string, steps: readonly Step[]): Promise<void> {
    this.#unjudged.add(finding.rule);
    const evidence = await this.#site.saveEvidence(`${seed}-${finding.rule}`);
    const failure = { ...finding, area: RULES[finding.rule].area, seed, steps: formatSteps(steps), evidence };
    this.report.failures.push(failure);
    this.#options.log(formatFailure(failure));
  }

  /** Keeps the first shorter list that breaks the same rule. */
  async #shrink(failure: Failure, project: Project): Promise<Failure> {
    const unjudged = this.#unjudged.difference(new Set([failure.rule]));
    for (const steps of shorterLists(parseSteps(failure.steps, project), project).slice(0, this.#options.shrinks)) {
      this.#options.log(`trying ${formatSteps(steps)}`);
      const trial = await this.#begin(project);
      let finding: Finding | undefined;
      for (const step of steps)
        finding ??= (await trial.play(step, unjudged)).findings.find(({ rule }) => rule === failure.rule);
      await trial.end();
      if (finding !== undefined) return { ...failure, ...finding, steps: formatSteps(steps) };
    }
    return failure;
  }
}

export function formatFailure({ area, rule, message, seed, steps, evidence }: Failure): string {
  return [
    `FINDING of ${area} (${rule}): ${message}`,
    `  repeat it with: npm run campaign -- docker --seed ${seed} --play ${steps}`,
    `  the transcript and the logs are in ${evidence}`,
  ].join('\n');
}

/** Throws if a step of `play` is impossible, or if the lab, Docker or the cluster does not come up. */
export async function runAgainstDocker(options: DockerOptions): Promise<DockerReport> {
  const scripts = scriptsOf(options);
  const site = new Site(options);
  const campaign = new Campaign(site, options);
  try {
    await site.up();
    for (const script of scripts) if (!campaign.isOver) await campaign.play(script, script === scripts.at(-1));
    return campaign.report;
  } catch (cause) {
    const evidence = await site.saveEvidence(`${options.seed}-error`).catch(() => undefined);
    if (evidence !== undefined) options.log(`the transcript and the logs are in ${evidence}`);
    throw cause;
  } finally {
    await site.down();
  }
}
