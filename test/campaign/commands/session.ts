import { dirname, relative } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { ApiClient } from '#client/api-client.ts';
import { ignoreNotFound } from '#model/errors.ts';
import type { TaskView } from '#services/api/schemas.ts';
import type { BackupView } from '#services/api/schemas-data.ts';
import { Application, taskOf } from './application.ts';
import type { Cluster, Kill } from './cluster.ts';
import { type Result, sendRequest } from './command-line.ts';
import { obstructBackups, readAll } from './files.ts';
import { lastingBackups, readBackup } from './kept-data.ts';
import {
  type Change,
  type Effect,
  type Entries,
  entriesOf,
  type Reading,
  type Replaced,
  type Verdict,
} from './oracle.ts';
import { Project } from './project.ts';
import type { Finding, Tally } from './report.ts';
import type { Fault, Shape } from './schedule.ts';

/** Longer than any of the product's own time limits for these commands. */
const COMMAND_MS = 240_000;
const RUNNING_MS = 60_000;
const KEPT_MS = 45_000;
/** A peer may still be working on a command that was interrupted. */
const AFTER_INTERRUPTION_MS = 1_500;

export interface Input {
  readonly args: readonly string[];
  /** Instead of the project's folder. */
  readonly cwd?: string;
  /** `args` are the method and the path of a request to the API. */
  readonly isRequest?: boolean;
  /** Its output stays out of the transcript if it succeeds. */
  readonly isQuiet?: boolean;
}

export interface Command extends Input {
  /** For the report. */
  readonly name: string;
  /** Whether the services run after it, if it succeeds. Without it they stay as they are. */
  readonly runs?: boolean;
  /** By mount: what it must have done if it succeeds, to all of these mounts or to none. */
  readonly must?: ReadonlyMap<string, Effect>;
  /** By mount: what it is allowed to do. */
  readonly may?: ReadonlyMap<string, Effect>;
  readonly fault?: Fault | undefined;
}

interface Replacement extends Replaced {
  readonly mount: string;
  /** Where it was found, such as the id of a backup. */
  keptIn?: string | undefined;
  /** A later command has brought it back, or has deleted it by name. */
  isBack?: boolean;
}

/** Ends a sequence: after it, the model says nothing about the data. */
export class Violation extends Error {}

/** One user at one project: runs commands, causes their faults, and checks the invariants after each. */
export class Session {
  readonly cluster: Cluster;
  readonly shape: Shape;
  readonly project: Project;
  readonly application: Application;
  readonly client: ApiClient;
  readonly tally: Tally;
  readonly transcript: string[] = [];
  readonly findings: Finding[] = [];
  readonly replacements: Replacement[] = [];
  /** Undefined after a command that would have changed it has failed. */
  shouldRun: boolean | undefined = false;
  /**
   * Set while data may be in the trash, where no listing of backups shows it. `former` collects what the mounts held before they
   * were replaced, and the deletion has to bring that back.
   */
  deletion: { readonly name: string; readonly former: Map<string, Entries> } | undefined;
  /** How many writes had been sent when the last command ended. */
  writesAtEnd = 0;
  #command = '';
  #removeObstruction: (() => void) | undefined;
  #isViolated = false;
  /** The changes of commands that have ended without an interruption. They lapse once the services run. */
  #lapsing: Change[] = [];
  readonly #atomic: Change[][] = [];
  readonly #startedAt = performance.now();

  constructor(cluster: Cluster, name: string, shape: Shape, tally: Tally) {
    this.cluster = cluster;
    this.shape = shape;
    this.tally = tally;
    this.project = new Project(name, cluster.projectsDir, shape);
    this.client = new ApiClient({ host: `unix:${cluster.peers.fleet.socketPath(shape.node)}` });
    this.application = new Application(this.project, shape, {
      log: (line) => this.log(`  (${line})`),
      judged: (mount, verdict) => this.#judged(mount, verdict),
    });
  }

  get areBackupsFailing(): boolean {
    return this.#removeObstruction !== undefined;
  }

  /** Returns false if they fail already, or the main service does not run. */
  async obstructBackups(): Promise<boolean> {
    const container = this.application.containers.get('/data');
    if (this.areBackupsFailing || container?.status !== 'running') return false;
    this.#removeObstruction = obstructBackups(container.directory('/data'));
    this.log('** backups fail from now on');
    await this.application.write(container);
    return true;
  }

  repairBackups(): void {
    if (this.#removeObstruction === undefined) return;
    this.#removeObstruction();
    this.#removeObstruction = undefined;
    this.log('** backups work again');
  }

  lastingBackups(): Promise<BackupView[]> {
    return this.#ask(() => lastingBackups(this.client, this.project.name));
  }

  async hasTask(task: string): Promise<boolean> {
    return (await this.#view(task)) !== undefined;
  }

  log(line: string): void {
    this.transcript.push(`${((performance.now() - this.#startedAt) / 1000).toFixed(2).padStart(7)} ${line}`);
  }

  report(kind: Finding['kind'], detail: string): void {
    this.log(`!! ${kind}: ${detail}`);
    this.findings.push({ kind, detail, command: this.deletion?.name ?? this.#command });
  }

  fail(kind: Finding['kind'], detail: string): never {
    this.report(kind, detail);
    throw new Violation();
  }

  /** Runs a command that may fail, and checks what it leaves. */
  async run({ name, runs, must = new Map(), may = new Map(), fault, ...input }: Command): Promise<Result> {
    await this.cluster.whole;
    this.#command = name;
    const allow = (effects: ReadonlyMap<string, Effect>): Change[] =>
      [...effects].flatMap(([mount, effect]) => this.application.mounts.get(mount)?.allow(effect) ?? []);
    const [due, allowed] = [allow(must), allow(may)];
    this.#atomic.push(due);
    const killsBefore = this.cluster.kills.length;
    const ran = await this.#runWithFault(input, fault);
    // A command that withholds a bind's edits exits with 1, but has done all the rest.
    const isWithheld = ran.code === 1 && ran.output.includes('nothing is delivered') && !ran.output.includes('Error:');
    const result = isWithheld ? { ...ran, code: 0 } : ran;
    const kills = this.cluster.kills.slice(killsBefore);
    for (const kill of kills) this.log(`** ${this.#describe(kill)}`);
    const isInterrupted = result.code === null || kills.length > 0;
    const outcome = result.code === null ? 'killed' : result.code === 0 ? 'ok' : 'failed';
    this.tally.count(name, outcome);
    if (fault !== undefined && fault.kind !== 'failing-backups') this.tally.count(fault.kind, outcome);
    if (this.areBackupsFailing) this.tally.count('failing-backups', outcome);
    if (result.code === 0) for (const change of due) change.isDue = true;
    // A command that rejects its arguments has asked for nothing.
    if (result.code === 2) for (const model of this.application.mounts.values()) model.withdraw([...due, ...allowed]);
    if (result.code === 0 || !isInterrupted) this.#lapsing.push(...due, ...allowed);
    if (runs !== undefined && runs !== this.shouldRun) this.shouldRun = result.code === 0 ? runs : undefined;
    await this.cluster.whole;
    if (isInterrupted) await delay(AFTER_INTERRUPTION_MS);
    await this.settle();
    return result;
  }

  /** Runs a command without judging it. */
  async execute({ args, cwd = this.project.folder, isRequest, isQuiet }: Input, kill?: AbortSignal): Promise<Result> {
    const { cluster, project, shape } = this;
    this.log(`${isRequest ? 'API:' : `${dirname(relative(project.dir, cwd))}$ task-org`} ${args.join(' ')}`);
    const timeout = AbortSignal.timeout(COMMAND_MS);
    const signal = kill ? AbortSignal.any([kill, timeout]) : timeout;
    const invocation = {
      args,
      // A process that once waited too long for the engine does not ask it again, which the first `up` has to.
      isFresh: shape.hasDockerVolume && this.application.containers.size === 0,
      cwd,
      env: {
        TASKORG_DATA_DIR: cluster.peers.dataDir(shape.node),
        DOCKER_HOST: `unix://${cluster.engines.get(shape.node)?.socketPath}`,
      },
      signal,
    };
    const result = await (isRequest
      ? sendRequest(cluster.peers.fleet.socketPath(shape.node), args, signal)
      : cluster.commandLine.run(invocation));
    this.writesAtEnd = this.application.writes.sent;
    if (!isQuiet || result.code !== 0)
      for (const line of result.output.split('\n').filter(Boolean)) this.log(`  | ${line}`);
    this.log(result.code === null ? '  killed' : `  exit ${result.code}`);
    if (timeout.aborted) this.fail('hung', `no end after ${COMMAND_MS / 1000} s`);
    return result;
  }

  /** The task whose name the `backup` and `volume` commands take for the main service. */
  async holder(): Promise<string> {
    await this.cluster.whole;
    const view = await this.#view(this.task);
    return view?.group ?? this.task;
  }

  /** The main service's task, which keeps its name if a rename failed. */
  get task(): string {
    const container = this.application.containers.get('/data');
    return container ? taskOf(container) : `${this.project.name}-${this.project.serviceName(this.project.service)}`;
  }

  /** Waits until the services that should run do so, on the right data, and finds the data that was replaced. */
  async settle(): Promise<void> {
    const startedAt = performance.now();
    for (let problem = await this.#whyUnsettled(); problem !== undefined; problem = await this.#whyUnsettled()) {
      // A new master waits for the leases of the old one, so other sequences' kills add to the time.
      const lastKillAt = Math.min(this.cluster.lastKillAt, startedAt + RUNNING_MS);
      if (performance.now() > Math.max(startedAt, lastKillAt) + RUNNING_MS) {
        await this.execute({ args: ['why', this.task] });
        this.fail(...problem);
      }
      await delay(100);
    }
    for (const replacement of this.replacements) {
      const present = this.application.mounts.get(replacement.mount)?.entries;
      replacement.isBack ||= [...replacement.toKeep].every((entry) => present?.has(entry));
    }
    if (this.areBackupsFailing || this.deletion !== undefined) return;
    for (const replacement of this.replacements)
      if (!replacement.isBack && replacement.keptIn === undefined) await this.#expectKept(replacement);
  }

  /** Later commands must not have removed the backups that hold replaced data. */
  async checkKept(): Promise<void> {
    if (this.replacements.length === 0) return;
    const ids = (await this.lastingBackups()).map(({ id }) => id);
    for (const replacement of this.replacements)
      if (!replacement.isBack && !ids.includes(replacement.keptIn ?? '')) await this.#expectKept(replacement);
  }

  async #whyUnsettled(): Promise<[Finding['kind'], string] | undefined> {
    const { application } = this;
    if (this.#isViolated) throw new Violation();
    if (this.shouldRun !== true) return undefined;
    const stopped = (why: string): [Finding['kind'], string] => ['stopped', `${why} after ${RUNNING_MS / 1000} s`];
    const containers = application.running;
    if (!application.isRunning) return stopped('a service that should run has no container');
    for (const task of containers.map(taskOf)) {
      const view = await this.#view(task);
      if (view?.desired !== 'running' || view.state !== 'running') return stopped(`${task} is ${view?.state}`);
    }
    // A container that is frozen, because its lease ran out, answers when it is thawed or killed.
    const written = Promise.all(containers.map((container) => application.write(container)));
    if (!(await Promise.race([written, delay(RUNNING_MS, false, { ref: false })])))
      return stopped('a service is frozen');
    if (!containers.every((one) => application.running.includes(one))) return stopped('the services still restart');
    for (const changes of this.#atomic.filter((some) => some.some(({ wasApplied }) => wasApplied)))
      for (const change of changes) change.isDue = true;
    for (const [mount, verdict] of containers.flatMap((container) => application.observe(container))) {
      // The restart that applies it may still come.
      if (verdict.kind === 'not-applied') return [verdict.kind, `${mount}: ${verdict.detail}`];
      this.#judged(mount, verdict);
    }
    if (this.#isViolated) throw new Violation();
    for (const model of application.mounts.values()) model.withdraw(this.#lapsing);
    this.#lapsing = [];
    return undefined;
  }

  #judged(mount: string, verdict: Verdict): void {
    if (this.#isViolated) return;
    if (verdict.kind !== 'ok') {
      this.#isViolated = true;
      this.report(verdict.kind, `${mount}: ${verdict.detail}`);
    } else if (verdict.replaced !== undefined) {
      this.log(`  (${mount} was replaced, as a command had asked)`);
      if (this.deletion === undefined) this.replacements.push({ mount, ...verdict.replaced });
      else this.deletion.former.set(mount, verdict.replaced.former);
    }
  }

  async #expectKept(replacement: Replacement): Promise<void> {
    // Writes that could not be backed up become a branch a little after backups work again.
    for (const deadline = performance.now() + KEPT_MS; performance.now() < deadline; await delay(1_000)) {
      replacement.keptIn = await this.#findKept(replacement);
      if (replacement.keptIn === undefined) continue;
      this.log(`  (the former ${replacement.mount} is whole in ${replacement.keptIn})`);
      return this.tally.count('replaced data found', 'ok');
    }
    await this.execute({ args: ['backup', 'ls', await this.holder()] });
    const last = [...replacement.toKeep].at(-1);
    this.fail('not-kept', `no branch, held or manual backup has the former ${replacement.mount}, up to ${last}`);
  }

  async #findKept({ mount, toKeep }: Replacement): Promise<string | undefined> {
    const { containers, mounts } = this.application;
    const isWhole = (reading: Reading): boolean => {
      const found = entriesOf(reading);
      return [...toKeep].every((entry) => found.has(entry)) && mounts.get(mount)?.damageOf(reading) === undefined;
    };
    // What `up` displaces in a bind stays in the bind's volume.
    const source = containers.get(mount)?.mounts.find(({ Destination }) => Destination === mount)?.Source;
    if (mount === '/files' && source !== undefined && readAll(dirname(source)).some(isWhole)) return 'its volume';
    for (const backup of await this.lastingBackups())
      if ((await this.#ask(() => readBackup(this.client, backup, this.project.dir))).some(isWhole)) return backup.id;
    return undefined;
  }

  /** Repeats a question that a killed peer may have left unanswered. */
  async #ask<T>(question: () => Promise<T>): Promise<T> {
    for (;;) {
      const kills = this.cluster.kills.length;
      await this.cluster.whole;
      try {
        return await question();
      } catch (error) {
        if (kills === this.cluster.kills.length) throw error;
      }
    }
  }

  #view(task: string): Promise<(TaskView & { group?: string }) | undefined> {
    return this.#ask(() => this.client.get<TaskView>(`/v1/tasks/${task}`).catch(ignoreNotFound));
  }

  #describe({ what, node, wasMaster }: Kill): string {
    const roles = [node === this.shape.node && "the command's peer", wasMaster && 'the master'].filter(Boolean);
    return `the ${what} of node${node} was killed${roles.length > 0 ? ` (${roles.join(', ')})` : ''}`;
  }

  async #runWithFault(input: Input, fault: Fault | undefined): Promise<Result> {
    if (fault === undefined || fault.kind === 'failing-backups') return await this.execute(input);
    const { kind, moment, delayMs, victim } = fault;
    const abort = new AbortController();
    /** Calls `before`, and kills `leadMs` later. */
    const kill = async (before: () => void, leadMs: number): Promise<void> => {
      if (kind !== 'kill-command')
        return void (await this.cluster.kill({
          what: kind === 'kill-agent' ? 'agent' : 'peer',
          node: victim,
          before,
          leadMs,
        }));
      before();
      await delay(leadMs);
      abort.abort();
    };
    let killed: Promise<void> | undefined;
    if (moment === 'start')
      await new Promise<void>((begin, reject) => {
        killed = kill(begin, delayMs).catch(reject);
      });
    else
      this.application.onStopping = (finish) => {
        killed = moment === 'stopped' ? kill(finish, delayMs) : kill(() => {}, 0).finally(finish);
        // It is awaited after the command.
        killed.catch(() => {});
      };
    const result = await this.execute(input, abort.signal);
    this.application.onStopping = undefined;
    await (killed ?? kill(() => {}, 0));
    return result;
  }
}
