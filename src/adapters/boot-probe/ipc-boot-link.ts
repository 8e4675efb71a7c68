import type { EventEmitter } from 'node:events';
import { Type } from 'typebox';
import { Compile } from 'typebox/compile';
import type { ReplicaId } from '#core/reconcile/types.ts';
import { PendingRequests } from '#driver/pending-requests.ts';
import {
  type AgentToBoot,
  BOOT_PROTOCOL_VERSION,
  type BootToAgent,
  type KillTarget,
  type PausedBy,
  type RegisteredReplica,
} from '#model/boot-protocol.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { MonoMs } from '#model/ids.ts';
import type { SupervisorLink, PauseArbiter } from '#ports/boot.ts';

const HELLO_TIMEOUT_MS = 5_000;
const REGISTER_TIMEOUT_MS = 2_000;

/** The part of `process` that a child with an IPC channel has. */
export interface IpcChannel extends EventEmitter {
  send?(message: unknown, onSent: () => void): boolean;
  readonly connected?: boolean;
}

/** A write to a supervisor that has just died fails. The `disconnect` event reports that, so the callback ignores it. */
export function sendToSupervisor(message: AgentToBoot, channel: IpcChannel = process as IpcChannel): void {
  if (channel.connected === true) channel.send?.(message, () => {});
}

export type BootFacts = Omit<Extract<BootToAgent, { type: 'hello' }>, 'type' | 'version' | 'registry'>;

const Text = Type.String({ maxLength: 4096 });
const Instant = Type.Union([Type.Number(), Type.Null()]);
const SelfTest = Type.Object({
  ok: Type.Boolean(),
  problems: Type.Array(Text),
  processGroup: Type.Boolean(),
  cgroup: Type.Boolean(),
});
const words = Compile(
  Type.Union([
    Type.Object({
      type: Type.Literal('hello'),
      version: Type.Number(),
      bootId: Text,
      bootPid: Type.Number(),
      agentRestarts: Type.Number(),
      probePort: Type.Number(),
      selfTest: SelfTest,
      registry: Type.Array(Type.Object({ copyId: Text, deadlineMs: Instant, killedAtMs: Instant })),
    }),
    Type.Object({ type: Type.Literal('registered'), seq: Type.Number(), error: Type.Union([Text, Type.Null()]) }),
    Type.Object({ type: Type.Literal('killed'), copyId: Text, atMs: Type.Number() }),
    Type.Object({ type: Type.Literal('self-test'), selfTest: SelfTest }),
    Type.Object({ type: Type.Literal('ping') }),
  ]),
);

const hello = Compile(Type.Object({ type: Type.Literal('hello'), version: Type.Number() }));

/** What is none of boot's words is as if it had not been said. Of a hello of another version no more than that is known. */
const isFromBoot = (message: unknown): message is BootToAgent =>
  words.Check(message) || (hello.Check(message) && message.version !== BOOT_PROTOCOL_VERSION);

export class IpcSupervisorLink implements SupervisorLink, PauseArbiter {
  readonly #channel: IpcChannel;
  readonly #registered = new Map<ReplicaId, MonoMs | undefined>();
  readonly #killed = new Set<ReplicaId>();
  readonly #deadlineCallbacks: (() => void)[] = [];
  readonly #killedCallbacks: ((replicaId: ReplicaId) => void)[] = [];
  readonly #pending = new PendingRequests<void>();
  readonly #deadlines = new Map<ReplicaId, number | null>();
  readonly #allowances = new Map<ReplicaId, number>();
  facts: BootFacts;

  private constructor(channel: IpcChannel, hello: Extract<BootToAgent, { type: 'hello' }>) {
    this.#channel = channel;
    this.facts = hello;
    for (const replica of hello.registry) this.#restore(replica);
    channel.on('message', (message: unknown) => {
      if (isFromBoot(message)) this.#receive(message);
    });
    channel.on('disconnect', () => this.#pending.rejectAll(new TaskOrgError('unreachable', 'the supervisor is gone')));
  }

  /**
   * Says hello to boot. Resolves to undefined when this process was not started by a boot. Throws TaskOrgError
   * timeout | wrong_version.
   */
  static async attach(
    options: { readonly stopAllowanceMs: number },
    channel: IpcChannel = process as IpcChannel,
  ): Promise<IpcSupervisorLink | undefined> {
    if (channel.send === undefined || channel.connected !== true) return undefined;
    return await new Promise((resolve, reject) => {
      const timer = setTimeout(() => {
        channel.off('message', listen);
        reject(new TaskOrgError('timeout', `the supervisor did not answer within ${HELLO_TIMEOUT_MS} ms`));
      }, HELLO_TIMEOUT_MS);
      const listen = (message: unknown): void => {
        if (!isFromBoot(message) || message.type !== 'hello') return;
        clearTimeout(timer);
        channel.off('message', listen);
        if (message.version === BOOT_PROTOCOL_VERSION) {
          // Made here and now: the next message may follow in the same turn.
          resolve(new IpcSupervisorLink(channel, message));
          return;
        }
        const text = `the supervisor speaks version ${message.version}, this agent ${BOOT_PROTOCOL_VERSION}`;
        reject(new TaskOrgError('wrong_version', text, { hint: 'restart the whole peer after an update' }));
      };
      channel.on('message', listen);
      sendToSupervisor({ type: 'attach', stopAllowanceMs: options.stopAllowanceMs }, channel);
    });
  }

  #restore(replica: RegisteredReplica): void {
    this.#registered.set(replica.copyId, replica.deadlineMs === null ? undefined : (replica.deadlineMs as MonoMs));
    if (replica.killedAtMs !== null) this.#killed.add(replica.copyId);
  }

  /** Tells boot who this peer is, so that it can answer probes. `keys`: `deriveProbeKey` of each secret, newest first. */
  identify(clusterId: string, nodeId: string, keys: readonly Uint8Array[]): void {
    this.#send({ type: 'identity', clusterId, nodeId, keys: keys.map((key) => Buffer.from(key).toString('base64')) });
  }

  register(
    replicaId: ReplicaId,
    exclusive: boolean,
    targets: readonly KillTarget[],
    disposable = false,
  ): Promise<void> {
    this.#killed.delete(replicaId);
    this.#registered.set(replicaId, this.#registered.get(replicaId));
    return this.#request(replicaId, (seq) => ({
      type: 'register',
      seq,
      copyId: replicaId,
      exclusive,
      targets,
      deadlineMs: null,
      disposable,
    }));
  }

  pause(replicaId: ReplicaId, by: PausedBy): Promise<void> {
    return this.#request(replicaId, (seq) => ({ type: 'pause', seq, copyId: replicaId, by }));
  }

  #request(replicaId: ReplicaId, message: (seq: number) => AgentToBoot): Promise<void> {
    const ms = REGISTER_TIMEOUT_MS;
    const error = (): Error =>
      new TaskOrgError('timeout', `the supervisor did not take ${replicaId} within ${ms} ms`, { retryable: true });
    return this.#pending.request((seq) => this.#send(message(seq)), { timeout: { ms, error } });
  }

  /** Deadlines of one turn of the event loop go out together. */
  deadline(replicaId: ReplicaId, deadline: MonoMs | undefined, stopAllowanceMs?: number): void {
    if (!this.#registered.has(replicaId)) return;
    this.#registered.set(replicaId, deadline);
    if (this.#deadlines.size === 0) queueMicrotask(() => this.#flush());
    this.#deadlines.set(replicaId, deadline ?? null);
    if (stopAllowanceMs === undefined) this.#allowances.delete(replicaId);
    else this.#allowances.set(replicaId, stopAllowanceMs);
  }

  #flush(): void {
    if (this.#deadlines.size === 0) return;
    const deadlines = [...this.#deadlines];
    const allowances = [...this.#allowances];
    this.#deadlines.clear();
    this.#allowances.clear();
    this.#send({ type: 'deadline', deadlines, ...(allowances.length > 0 && { allowances }) });
    for (const callback of this.#deadlineCallbacks) callback();
  }

  onDeadlines(callback: () => void): void {
    this.#deadlineCallbacks.push(callback);
  }

  forget(replicaId: ReplicaId): void {
    this.#flush();
    this.#registered.delete(replicaId);
    this.#killed.delete(replicaId);
    this.#send({ type: 'forget', copyIds: [replicaId] });
  }

  onKilled(callback: (replicaId: ReplicaId) => void): void {
    this.#killedCallbacks.push(callback);
    for (const replicaId of this.#killed) callback(replicaId);
  }

  registered(): ReadonlyMap<ReplicaId, MonoMs | undefined> {
    return this.#registered;
  }

  /** Boot is gone: nobody enforces deadlines but its guard, so the agent must stop and let a new boot start a new one. */
  onLost(callback: () => void): void {
    if (this.#channel.connected === true) this.#channel.on('disconnect', callback);
    else queueMicrotask(callback);
  }

  #send(message: AgentToBoot): void {
    sendToSupervisor(message, this.#channel);
  }

  #receive(message: BootToAgent): void {
    if (message.type === 'ping') this.#send({ type: 'pong' });
    else if (message.type === 'self-test') this.facts = { ...this.facts, selfTest: message.selfTest };
    else if (message.type === 'registered') {
      const { seq, error } = message;
      if (error === null) this.#pending.resolve(seq);
      else
        this.#pending.reject(seq, new TaskOrgError('runtime_failed', `the supervisor refused the replica: ${error}`));
    } else if (message.type === 'killed' && this.#registered.has(message.copyId)) {
      this.#killed.add(message.copyId);
      for (const callback of this.#killedCallbacks) callback(message.copyId);
    }
  }
}
