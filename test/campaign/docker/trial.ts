import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { readText } from '#adapters/host/sysfs.ts';
import { until } from '#chaos/scenario/until.ts';
import { pollUntil } from '#driver/retry.ts';
import { type Container, findContainers, request, visitAll } from './containers.ts';
import { type History, NO_HISTORY, type Observation, type Outcome, withDocker, withOurs, withStep } from './history.ts';
import { type Finding, judge, mayBeRefused, RULES, type Rule } from './oracle.ts';
import { bindFolder, isLongRunning, type Project } from './project.ts';
import { DOCKER, HOSTS, onBothSides, type Side, type Site } from './site.ts';
import { after, atStart, commandOf, formatStep, type Situation, type Step } from './steps.ts';
import { survey } from './survey.ts';

const SETTLE_MS = 120_000;
/** A service that has not failed over by then counts as waiting for its machine. */
const FAILOVER_MS = 45_000;
/** For a crashed service to return. A later restart is judged at the next step. */
const RESTART_MS = 5000;
const POLL_MS = 300;
/** Of a worker's successor, so that the oracle would see the old one calling too. */
const CALLS_AFTER_FAILOVER = 4;

export interface StepResult {
  readonly findings: readonly Finding[];
  readonly wasRefused: boolean;
  /** Of the services whose machine was hit. */
  readonly failedOver: readonly string[];
  readonly waiting: readonly string[];
}

/** One project on both sides, step by step. */
export class Trial {
  readonly #site: Site;
  readonly #name: string;
  #situation: Situation;
  #history: History = NO_HISTORY;
  #stepNumber = 0;

  constructor(site: Site, name: string, project: Project) {
    this.#site = site;
    this.#name = name;
    this.#situation = atStart(project);
  }

  get acknowledged(): number {
    return this.#history.writes.length;
  }

  async begin(): Promise<void> {
    await onBothSides((side) => this.#site.write(side, this.#name, this.#situation.project));
  }

  /** Ends a fault, and frees the project's ports and space. */
  async end(): Promise<void> {
    const { awaits } = this.#situation;
    if (awaits !== undefined) await this.#take({ kind: awaits });
    await onBothSides(async (side) => {
      if ((await this.#site.compose(side, this.#name, ['down', '-v', '--remove-orphans'])) !== 0)
        await this.#site.mustCompose(side, this.#name, ['down', '--remove-orphans']);
    });
  }

  /** It does not wait for a difference to pass if its rule is in `unjudged`. */
  async play(step: Step, unjudged: ReadonlySet<Rule>): Promise<StepResult> {
    this.#stepNumber += 1;
    this.#site.note(`== ${this.#name}, step ${this.#stepNumber}: ${formatStep(step)}`);
    const instances = new Set(this.#site.calls('ours', this.#name).map(({ instance }) => instance));
    const outcome = await this.#take(step);
    this.#situation = outcome.situation;
    this.#history = withStep(this.#history, outcome);
    const { hit = [] } = outcome;
    await this.#awaitFailover(hit, instances);
    const findings = await this.#compare(outcome, unjudged);
    return {
      findings,
      wasRefused: mayBeRefused(step) && outcome.exitCodes === undefined,
      failedOver: hit.filter((id) => this.#history.running.includes(id)),
      waiting: hit.filter((id) => !this.#history.running.includes(id)),
    };
  }

  #containers(side: Side): Promise<Container[]> {
    return findContainers(this.#site, this.#site.present(side), this.#name);
  }

  async #take(step: Step): Promise<Outcome> {
    const situation = after(this.#situation, step);
    const command = commandOf(step, situation.project);
    if (command !== undefined) return await this.#run(step, situation, command);
    if (step.kind !== 'crash') return { step, situation, ...(await this.#strike(step)) };
    await onBothSides((side) => this.#crash(side, step.service));
    return { step, situation };
  }

  async #run(step: Step, situation: Situation, command: readonly string[]): Promise<Outcome> {
    const before = this.#situation;
    const run = async (side: Side): Promise<number> => {
      await this.#site.write(side, this.#name, situation.project, before.project);
      return await this.#site.compose(side, this.#name, command);
    };
    if (!mayBeRefused(step)) return { step, situation, exitCodes: await onBothSides(run) };
    const containerIds = async (): Promise<string> => (await this.#containers('ours')).map(({ id }) => id).join();
    const idsBefore = await containerIds();
    const ours = await run('ours');
    if (ours === 0 || (await containerIds()) !== idsBefore)
      return { step, situation, exitCodes: { ours, docker: await run('docker') } };
    // The owner takes the edit back, and the comparison with an untouched Docker shows whether anything else has changed.
    await this.#site.write('ours', this.#name, before.project, situation.project);
    return { step, situation: before };
  }

  async #crash(side: Side, service: string | undefined): Promise<void> {
    const victim = (await this.#containers(side)).find((one) => one.service === service);
    if (victim === undefined) return;
    await until(`${service} has crashed`, SETTLE_MS, async () => {
      const isAlive = (await this.#containers(side)).some(({ id, pid }) => id === victim.id && pid === victim.pid);
      if (isAlive) await request(this.#site, victim, 'crash');
      return !isAlive;
    });
    const isBack = async (): Promise<boolean> => (await this.#containers(side)).some((one) => one.service === service);
    await pollUntil(isBack, { everyMs: POLL_MS, timeoutMs: RESTART_MS });
  }

  /** A fault of Docker's machine and of the member that runs the service, or else of the owner's. */
  async #strike({ kind, service }: Step): Promise<Pick<Outcome, 'hit' | 'lateVisits'>> {
    const site = this.#site;
    const containers = await this.#containers('ours');
    const member = site.absent ?? containers.find((one) => one.service === service)?.host ?? HOSTS.ours[0];
    const onMember = containers.filter(({ host }) => host === member);
    const hit = onMember.map((one) => one.service);
    const hostOf = (side: Side): number => (side === 'ours' ? member : DOCKER);
    site.note(`${kind} of node${member}, which runs: ${hit.join(' ')}`);
    if (kind === 'reboot') await onBothSides((side) => site.reboot(hostOf(side)));
    if (kind === 'return') await onBothSides((side) => site.powerOn(hostOf(side)));
    if (kind === 'heal') await site.reconnect(member);
    if (kind === 'power-cut') {
      await onBothSides((side) => site.powerOff(hostOf(side)));
      return { hit };
    }
    if (kind !== 'partition') return {};
    await site.cutOff(member);
    return { hit, lateVisits: await visitAll(site, onMember, `${this.#stepNumber}late`) };
  }

  /** `known`: the instances that had called before the fault. */
  async #awaitFailover(hit: readonly string[], known: ReadonlySet<string>): Promise<void> {
    const workers = this.#situation.project.services.filter(({ id, role }) => role === 'worker' && hit.includes(id));
    const hasFailedOver = async (): Promise<boolean> => {
      const containers = await this.#containers('ours');
      if (!hit.every((id) => containers.some(({ service }) => service === id))) return false;
      const calls = this.#site.calls('ours', this.#name).filter(({ instance }) => !known.has(instance));
      return workers.every(({ id }) => calls.filter(({ service }) => service === id).length >= CALLS_AFTER_FAILOVER);
    };
    if (hit.length > 0) await pollUntil(hasFailedOver, { everyMs: POLL_MS, timeoutMs: FAILOVER_MS });
  }

  /** Undefined while a one-shot service runs, or a container does not answer yet. */
  async #observe(side: Side, insists: boolean): Promise<Observation | undefined> {
    const site = this.#site;
    const { project } = this.#situation;
    const serviceOf = ({ service }: Container) => project.services.find(({ id }) => id === service);
    const containers = await this.#containers(side);
    const servers = containers.filter((one) => serviceOf(one)?.role !== 'one-shot');
    const visits = await visitAll(site, servers, String(this.#stepNumber));
    const isSettled = containers.every((one) => one.service in visits || serviceOf(one)?.tag === 'crashing');
    if (insists && !isSettled) return undefined;
    const answering = servers.filter(({ service }) => service in visits);
    const reach = await survey(site, side, project, answering);
    const records = (folder: string): string[] =>
      readText(join(site.folder(side, this.#name), folder, 'records'))?.split('\n') ?? [];
    const folder = site.lab.isUp(HOSTS[side][0])
      ? Object.fromEntries(project.services.filter(isLongRunning).map((one) => [one.id, records(bindFolder(one))]))
      : undefined;
    return { visits, reach, folder, calls: site.calls(side, this.#name) };
  }

  /** Docker must come to rest. Ours is judged as it is if it does not. */
  async #observeAtRest(side: Side): Promise<Observation> {
    const timeoutMs = side === 'docker' ? SETTLE_MS : FAILOVER_MS;
    const atRest = await pollUntil(() => this.#observe(side, true), { everyMs: POLL_MS, timeoutMs });
    const observation = atRest ?? (side === 'ours' ? await this.#observe(side, false) : undefined);
    if (observation === undefined) throw new Error(`Docker's containers of ${this.#name} do not answer`);
    return observation;
  }

  /** Looks at both sides until they agree, or a difference has outlasted the patience of its rule. */
  async #compare(outcome: Outcome, unjudged: ReadonlySet<Rule>): Promise<Finding[]> {
    const firstSeenAt = new Map<Rule, number>();
    for (;;) {
      const lookedAt = Date.now();
      const seen = await onBothSides((side) => this.#observeAtRest(side));
      const history = withDocker(this.#history, seen.docker);
      const findings = judge(outcome, seen, history);
      for (const { rule } of findings) firstSeenAt.set(rule, firstSeenAt.get(rule) ?? lookedAt);
      const hasLasted = ({ rule }: Finding): boolean =>
        lookedAt - (firstSeenAt.get(rule) ?? 0) >= RULES[rule].patienceMs;
      const judged = findings.filter(({ rule }) => !unjudged.has(rule));
      if (judged.length > 0) this.#site.note(judged.map(({ message }) => message).join('; '));
      if (judged.length === 0 || judged.some(hasLasted)) {
        if (judged.length > 0)
          this.#site.note(JSON.stringify(seen, (key, value) => (key === 'calls' ? undefined : value)));
        this.#history = withOurs(history, seen.ours);
        return findings.filter((finding) => unjudged.has(finding.rule) || hasLasted(finding));
      }
      await delay(POLL_MS);
    }
  }
}
