import { accessSync, constants, existsSync, mkdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { type BootTime, openBootTime } from '#adapters/clock/boot-time.ts';
import { fenceTarget } from '#adapters/process/fence-target.ts';
import { thaw } from '#adapters/process/freeze-target.ts';
import { killAgain, killTarget } from '#adapters/process/kill-target.ts';
import { bootId } from '#adapters/process/proc-fs.ts';
import {
  type AgentToBoot,
  BOOT_PROTOCOL_VERSION,
  type BootToAgent,
  type RegisteredReplica,
  type SelfTestResult,
} from '#model/boot-protocol.ts';
import { TaskOrgError } from '#model/errors.ts';
import { assertNever } from '#model/ids.ts';
import type { Log } from '#ports/log.ts';
import { parseAgentMessage } from './agent-messages.ts';
import { AgentProcess } from './agent-process.ts';
import { AgentWatch } from './agent-watch.ts';
import { Enforcer } from './enforcer.ts';
import { Guard } from './guard.ts';
import { openLeaseDir, retireLeaseFiles } from './lease-dir.ts';
import type { BootOptions } from './options.ts';
import { ProbeResponder } from './probe-responder.ts';
import { isRunning, killNamed, lockDataDir, readProcessFile } from '#adapters/process/process-file.ts';
import { type RegistryEntry, Registry } from './registry.ts';
import { selfTestResults } from './self-test.ts';
import type { ServiceManager } from './service-manager.ts';

const ORPHAN_POLL_MS = 20;
/** Removing a replica that the guard does not watch is not urgent, so its save may be shared with a later one. */
const LAZY_SAVE_MS = 250;

const toWire = ({ copyId, exclusive, targets, deadlineMs, killedAtMs }: RegistryEntry): RegisteredReplica => ({
  copyId,
  exclusive,
  targets,
  deadlineMs,
  killedAtMs,
});

/** Explains to the user why the data directory cannot be used. */
function cannotUse(dataDir: string, error: unknown): TaskOrgError {
  let cause = error as NodeJS.ErrnoException;
  try {
    // On a read-only disk, mkdir reports only ENOENT.
    if (existsSync(dataDir)) accessSync(dataDir, constants.R_OK | constants.W_OK);
  } catch (refusal) {
    cause = refusal as NodeJS.ErrnoException;
  }
  if (cause.code === 'ENOSPC' || cause.code === 'EDQUOT')
    return new TaskOrgError('disk_full', `the disk of the data directory ${dataDir} is full`, {
      hint: 'free some space and start again; nothing was lost',
      cause,
    });
  return new TaskOrgError('data_dir_unusable', `the data directory ${dataDir} cannot be used: ${cause.message}`, {
    hint: 'it must be a directory that this user may read and write (--data-dir)',
    cause,
  });
}

/** Locks the data directory and returns the release. Throws data_dir_locked | data_dir_unusable | disk_full. */
export function takeDataDir(dataDir: string): () => void {
  try {
    mkdirSync(join(dataDir, 'run'), { recursive: true, mode: 0o700 });
    return lockDataDir(dataDir, join(dataDir, 'run', 'boot.lock'));
  } catch (error) {
    throw error instanceof TaskOrgError ? error : cannotUse(dataDir, error);
  }
}

interface SupervisorDependencies {
  /** From `takeDataDir`. */
  readonly unlock: () => void;
  readonly waitingFor: ServiceManager['waitingFor'];
  readonly log: Log;
}

/**
 * The supervisor (`boot`): keeps the agent running, freezes or kills exclusive replicas before their leases expire, and
 * answers other machines' probes. The guard, a shell script, enforces the deadlines if this process fails. A new
 * supervisor can take over all of its replicas from the registry file.
 */
export class Supervisor {
  readonly #options: BootOptions;
  readonly #log: Log;
  readonly #bootId = bootId();
  readonly #time: BootTime = openBootTime();
  readonly #registry: Registry;
  readonly #guard: Guard;
  readonly #enforcer: Enforcer;
  readonly #agent: AgentProcess;
  readonly #watch: AgentWatch;
  readonly #probes: ProbeResponder;
  readonly #unlock: () => void;
  readonly #waitingFor: ServiceManager['waitingFor'];
  readonly #runDir: string;
  readonly #leaseDir: string;
  readonly #firstTest = Promise.withResolvers<SelfTestResult>();
  #lazySave: NodeJS.Timeout | undefined;
  #latestTest: SelfTestResult | undefined;
  readonly #exitCode = Promise.withResolvers<number>();
  /** Resolves to the exit code when the agent has ended for good. */
  readonly finished: Promise<number> = this.#exitCode.promise;

  constructor(options: BootOptions, { unlock, waitingFor, log }: SupervisorDependencies) {
    this.#options = options;
    this.#log = log;
    this.#runDir = join(options.dataDir, 'run');
    this.#unlock = unlock;
    this.#waitingFor = waitingFor;
    this.#leaseDir = openLeaseDir(options.dataDir);
    // Version 0.1 kept the registry in the data directory.
    this.#registry = new Registry(this.#leaseDir, this.#bootId, this.#runDir);
    this.#registry.onPublish = () => this.#enforcer.look();
    this.#guard = new Guard(this.#leaseDir, log);
    this.#registry.onWatch = () => this.#guard.wake();
    this.#agent = new AgentProcess({
      options,
      pidFile: join(this.#runDir, 'agent.pid'),
      onMessage: (message) => this.#onMessage(message),
      onFinished: (code) => this.#exitCode.resolve(code),
      log,
    });
    this.#watch = new AgentWatch(options.silenceMs, {
      spoke: () => this.#agent.spoke,
      isBusyStarting: () => this.#agent.isBusyStarting,
      ping: () => this.#send({ type: 'ping' }),
      kill: () => this.#agent.kill(),
      log,
    });
    this.#enforcer = new Enforcer({
      registry: this.#registry,
      nowMs: () => this.#time.nowMs(),
      kill: (target, isRepeat) => (isRepeat ? killAgain(target) : killTarget(target)),
      freeze: fenceTarget,
      thaw,
      onKilled: (replicaId, atMs) => this.#onKilled(replicaId, atMs),
      log,
    });
    this.#probes = new ProbeResponder(() => this.#agent.up, log);
  }

  async start(): Promise<void> {
    const { probePort, probeHost } = this.#options;
    // The agent of a killed supervisor still holds the store, and can no longer pass on lease deadlines.
    const orphan = readProcessFile(join(this.#runDir, 'agent.pid'));
    const isKilled = killNamed(orphan);
    if (isKilled) this.#log.warn({ agentPid: orphan?.pid }, 'killed the agent of an earlier supervisor');
    this.#enforcer.look();
    const saved = (await this.#save()) === undefined;
    this.#guard.start();
    if (saved && this.#leaseDir !== this.#runDir) retireLeaseFiles(this.#runDir);
    await this.#probes.start(probePort, probeHost);
    // Until it has exited, it holds the store and the port, which the next agent would take for a configuration error.
    while (isKilled && orphan !== undefined && isRunning(orphan)) await sleep(ORPHAN_POLL_MS);
    // The agent takes longer to load than the test to run.
    this.#agent.start();
    void this.#test();
    await this.#firstTest.promise;
  }

  async #test(): Promise<void> {
    for await (const result of selfTestResults((target) => killTarget(target))) {
      if (!result.ok)
        this.#log.warn(
          { problems: result.problems },
          result.processGroup
            ? 'no exclusive containers here; task-org doctor shows how process tasks are fenced'
            : 'the self-test failed: no exclusive tasks here until it passes',
        );
      if (this.#latestTest !== undefined) {
        if (result.ok) this.#log.info({}, 'the self-test passed on a later attempt');
        this.#send({ type: 'self-test', selfTest: result });
      }
      this.#latestTest = result;
      this.#firstTest.resolve(result);
    }
  }

  stop(signal: NodeJS.Signals): void {
    this.#log.info({ signal }, 'stopping');
    this.#agent.stop(signal);
  }

  /** After `finished`. Exclusive replicas that still run are left to the guard, which fences them at their deadline. */
  async close(): Promise<void> {
    this.#watch.close();
    this.#enforcer.stop();
    await this.#save();
    this.#guard.release();
    if (this.#leaseDir !== this.#runDir && this.#registry.all().next().done)
      rmSync(this.#leaseDir, { recursive: true, force: true });
    this.#probes.close();
    this.#time.close();
    this.#unlock();
  }

  #send(message: BootToAgent): void {
    this.#agent.send(message);
  }

  #onKilled(replicaId: string, atMs: number): void {
    void this.#save();
    this.#send({ type: 'killed', copyId: replicaId, atMs });
  }

  /** Saves the registry. Logs a failure and returns its reason. */
  async #save(): Promise<string | undefined> {
    clearTimeout(this.#lazySave);
    this.#lazySave = undefined;
    try {
      await this.#registry.save();
    } catch (error) {
      this.#log.error({ error: String(error) }, 'the registry of replicas could not be written');
      return `the registry could not be written (${error instanceof Error ? error.message : String(error)})`;
    }
    return undefined;
  }

  #onMessage(value: unknown): void {
    this.#watch.heard();
    const message = parseAgentMessage(value);
    if (message === undefined) {
      this.#log.warn({ message: JSON.stringify(value)?.slice(0, 200) }, 'invalid message from the agent');
      return;
    }
    this.#handle(message);
    this.#enforcer.look();
  }

  #handle(message: AgentToBoot): void {
    const registry = this.#registry;
    switch (message.type) {
      case 'waiting':
        this.#waitingFor(message.condition);
        return;
      case 'attach':
        this.#waitingFor(undefined);
        registry.stopAllowanceMs = message.stopAllowanceMs;
        // A backup's pause ends with the agent that took it.
        for (const { copyId, pausedBy } of registry.all()) if (pausedBy === 'freezer') this.#endPause(copyId);
        void this.#save();
        void this.#hello();
        return;
      case 'started':
        this.#agent.markStarted();
        return;
      case 'identity':
        this.#probes.identity = {
          clusterId: message.clusterId,
          nodeId: message.nodeId,
          keys: message.keys.map((key) => Buffer.from(key, 'base64')),
        };
        return;
      case 'register':
        void this.#register(message);
        return;
      case 'pause':
        void this.#pause(message);
        return;
      case 'deadline': {
        const allowances = new Map(message.allowances);
        for (const [replicaId, deadlineMs] of message.deadlines) {
          const stopAllowanceMs = allowances.get(replicaId);
          registry.update(replicaId, deadlineMs === null ? { condemned: true } : { deadlineMs, stopAllowanceMs });
        }
        void this.#save();
        return;
      }
      case 'forget': {
        const wasWatched = registry.watched().some(({ copyId }) => message.copyIds.includes(copyId));
        for (const replicaId of message.copyIds) registry.forget(replicaId);
        if (wasWatched) void this.#save();
        else this.#lazySave ??= setTimeout(() => void this.#save(), LAZY_SAVE_MS).unref();
        return;
      }
      case 'pong':
        return;
      default:
        assertNever(message, 'message of the agent');
    }
  }

  async #hello(): Promise<void> {
    const first = await this.#firstTest.promise;
    this.#send({
      type: 'hello',
      version: BOOT_PROTOCOL_VERSION,
      bootId: this.#bootId,
      bootPid: process.pid,
      agentRestarts: this.#agent.starts - 1,
      probePort: this.#probes.port,
      selfTest: this.#latestTest ?? first,
      registry: [...this.#registry.all()].map(toWire),
    });
  }

  #endPause(replicaId: string): void {
    this.#registry.update(replicaId, { pausedBy: null });
    this.#enforcer.thawIfAllowed(replicaId);
  }

  async #pause({ seq, copyId, by }: Extract<AgentToBoot, { type: 'pause' }>): Promise<void> {
    const replica = this.#registry.get(copyId);
    let error: string | undefined;
    if (by === null) this.#endPause(copyId);
    else if (by === 'engine' && replica !== undefined && this.#enforcer.isFenced(replica))
      error = 'it is frozen until its lease is renewed';
    else {
      this.#registry.update(copyId, { pausedBy: by });
      // The guard must also know that freezing is no fence for now.
      if (by === 'engine') error = await this.#save();
    }
    this.#send({ type: 'registered', seq, error: error ?? null });
  }

  async #register(message: Extract<AgentToBoot, { type: 'register' }>): Promise<void> {
    const { seq, copyId, exclusive, targets, deadlineMs } = message;
    let error = exclusive && !this.#guard.running ? 'the guard does not run' : undefined;
    error ??= this.#registry.register(
      { copyId, exclusive, targets, deadlineMs, disposable: message.disposable === true },
      this.#time.nowMs(),
    );
    // A kill in progress under the same id must finish before the new replica starts.
    await this.#enforcer.killing(copyId);
    error ??= await this.#save();
    if (error !== undefined) this.#registry.forget(copyId);
    this.#enforcer.look();
    this.#send({ type: 'registered', seq, error: error ?? null });
  }
}
