import { setTimeout as delay } from 'node:timers/promises';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { pollUntil } from '#driver/retry.ts';
import { readMessage } from '#model/cbor.ts';
import { TaskOrgError } from '#model/errors.ts';
import { taskId } from '#model/ids.ts';
import { checker } from '#model/record-schemas.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { PreStartHook } from '#ports/replica-hooks.ts';
import type { AttachedSession } from '#ports/runtime.ts';
import type { ByteStream } from '#ports/transport.ts';
import { commit } from '#services/commit.ts';
import { decodeFrames, encodeError, encodeFrame, FRAME } from '#services/remote/stream-frames.ts';
import type { FeatureContext } from '#features/context.ts';
import { claimStart, oneOffStarts } from '../core/one-offs.ts';
import { AttachMessage, TerminalSize } from '../run-schemas.ts';
import { endWithoutStart } from './start-conditions.ts';

// The machine's side of a one-off task: it starts the container at most once, and only after its client is connected.

/** How long a start waits for its client. */
const CLIENT_WAIT_MS = 60_000;
const MAX_CLIENTS = 256;
const POLL_MS = 20;

const checkMessage = checker(AttachMessage);
const checkSize = checker(TerminalSize);

interface Client {
  readonly gone: AbortSignal;
  readonly session: PromiseWithResolvers<AttachedSession>;
}

export class OneOffSessions {
  readonly #ctx: FeatureContext;
  readonly #clients = new Map<string, Client>();

  constructor(ctx: FeatureContext) {
    this.#ctx = ctx;
  }

  readonly preStart: PreStartHook = async (replica, { runtime, signal, beforeRun }) => {
    const { driver, clock, random } = this.#ctx;
    const { taskId: id, generation, spec } = replica;
    if (oneOffStarts.get(driver.peer.state(), id) !== undefined)
      return await this.#fail(replica, this.#lastError(replica) || 'it was interrupted, and is not run a second time');
    const client = spec.oneOff?.attached ? await this.#untilClient(replica, signal) : undefined;
    beforeRun?.(async () => {
      const options = { tty: spec.tty === true, interactive: spec.stdinOpen === true };
      const session = client && (await runtime.attach?.(formatReplicaId(replica), options, client.gone));
      const claim = { taskId: id, generation, nonce: Buffer.from(random.bytes(16)).toString('hex') };
      await commit(driver, 'its start', claimStart.create({ by: driver.peer.self, at: clock.wall() }, claim));
      if (session) client?.session.resolve(session);
    });
    return replica;
  };

  /** Of an earlier start on this machine, such as a command that does not exist. */
  #lastError({ taskId: id }: DesiredReplica): string {
    return this.#ctx.driver.peer.replicas().find((one) => one.taskId === id)?.error ?? '';
  }

  async #untilClient(replica: DesiredReplica, signal: AbortSignal): Promise<Client> {
    const { clock } = this.#ctx;
    const policy = { everyMs: POLL_MS, timeoutMs: CLIENT_WAIT_MS, clock, signal };
    const client = await pollUntil(() => this.#clients.get(replica.taskId), policy);
    return client ?? (await this.#fail(replica, 'it was not started, because no client attached to it'));
  }

  #fail(replica: DesiredReplica, error: string): Promise<never> {
    return endWithoutStart(this.#ctx, replica, { outcome: 'failed', exitCode: null, error });
  }

  async serve(payload: Uint8Array, stream: ByteStream, signal: AbortSignal): Promise<void> {
    try {
      const message = readMessage(payload, checkMessage, 'an attach request');
      if (message.signal === undefined) await this.#attach(message, stream, signal);
      else {
        const client = this.#clients.get(message.taskId);
        if (client !== undefined)
          await (await unlessAborted(client.session.promise, client.gone)).signal(message.signal);
      }
    } catch (error) {
      if (!signal.aborted) await stream.write(encodeError(error));
    }
    await stream.end();
  }

  async #attach({ taskId: id, size }: AttachMessage, stream: ByteStream, signal: AbortSignal): Promise<void> {
    const { peer } = this.#ctx.driver;
    if (this.#clients.has(id) || oneOffStarts.get(peer.state(), id) !== undefined)
      throw new TaskOrgError('refused', 'a one-off task can be attached to only once, before it starts');
    if (this.#clients.size >= MAX_CLIENTS)
      throw new TaskOrgError('busy', `${MAX_CLIENTS} one-off tasks are attached on this machine already`);
    const left = new AbortController();
    const client = { gone: AbortSignal.any([signal, left.signal]), session: Promise.withResolvers<AttachedSession>() };
    this.#clients.set(id, client);
    let session: AttachedSession | undefined;
    let hasExited = false;
    try {
      const running = client.session.promise.then((attached) => this.#untilRunning(id, attached, client.gone));
      void forwardInput(stream, running, size).catch((error: unknown) => left.abort(error));
      session = await unlessAborted(client.session.promise, client.gone);
      for await (const { stream: name, data } of session.output) await stream.write(encodeFrame(FRAME[name], data));
      const exitCode = await this.#exitCode(id, session, client.gone);
      hasExited = true;
      await stream.write(encodeFrame(FRAME.exit, JSON.stringify({ exitCode })));
    } finally {
      this.#clients.delete(id);
      // Its terminal has no client any more. Any other command runs to its end, as in Docker.
      if (!hasExited && peer.state().tasks.get(taskId(id))?.spec.tty) await session?.signal('SIGHUP').catch(() => {});
      left.abort();
    }
  }

  /** The engine refuses to resize a container that has not started. */
  async #untilRunning(id: string, session: AttachedSession, signal: AbortSignal): Promise<AttachedSession> {
    const { peer } = this.#ctx.driver;
    while (peer.replicas().some((one) => one.taskId === id && one.state === 'starting'))
      await delay(POLL_MS, undefined, { signal });
    return session;
  }

  /** Throws the reason if the container could not be started. */
  async #exitCode(id: string, session: AttachedSession, signal: AbortSignal): Promise<number> {
    await this.#untilRunning(id, session, signal);
    const replica = this.#ctx.driver.peer.replicas().find((one) => one.taskId === id);
    if (replica?.state === 'backoff' || (replica?.state === 'failed' && replica.startedAt === null))
      throw new TaskOrgError('runtime_failed', replica.error);
    return await unlessAborted(session.exitCode, signal);
  }
}

/** Rejects if the client's connection breaks. The client ends its input with a frame, and keeps the stream open. */
async function forwardInput(
  stream: ByteStream,
  running: Promise<AttachedSession>,
  size: TerminalSize | undefined,
): Promise<void> {
  if (size !== undefined) running.then((session) => session.resize(size.columns, size.rows)).catch(() => {});
  else running.catch(() => {});
  for await (const { kind, body } of decodeFrames(stream.source)) {
    const session = await running;
    // The command need not read all of its input.
    if (kind === FRAME.stdin) await session.write(body).catch(() => {});
    else if (kind === FRAME.endOfInput) session.closeInput();
    else if (kind === FRAME.resize) {
      const checked = checkSize(JSON.parse(new TextDecoder().decode(body)));
      if (checked.ok) await session.resize(checked.value.columns, checked.value.rows);
    }
  }
}
