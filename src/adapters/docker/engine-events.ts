import type { Readable } from 'node:stream';
import { setTimeout as delay } from 'node:timers/promises';
import type { ReplicaId } from '#core/reconcile/types.ts';
import { BOOT_LIMITS } from '#model/boot-protocol.ts';
import { toTaskOrgError } from '#model/errors.ts';
import { parseJson } from '#model/json.ts';
import type { RuntimeEvent } from '#ports/runtime.ts';
import { type Owner, ownLabels, readLabels } from './container-spec.ts';
import { dockerClient } from './docker-client.ts';
import type { EngineApi } from './engine-api.ts';
import { isEngineGone } from './engine-outage.ts';
import { engineStartedAt } from './engine-start.ts';
import { RecentIds, within } from './waiting.ts';

/** Between two tries of an engine that is gone: soon at first, since it is mostly being restarted; then up to the longest. */
const RECONNECT_MS = 250;
const RECONNECT_FACTOR = 1.2;
const RECONNECT_LONGEST_MS = 2_000;
const CONNECT_TIMEOUT_MS = 5_000;
const PING_TIMEOUT_MS = 2_000;
/** A hung engine keeps its event stream open, so it is pinged this often, and may take this long to answer. */
const WATCHDOG_MS = 10_000;
/** One event as a line of JSON is far smaller: more without a newline is no event stream. */
const LINE_LIMIT = 1024 * 1024;
const NANOS = 1_000_000_000n;
/** Exit code of SIGKILL. Only then is the memory limit the cause of death: a child process may have hit it long before. */
const KILLED = 137;
/** containerd sends `oom` and `die` independently. On a busy machine, one `oom` in 15 comes last, by up to 160 ms. */
const OOM_EVENT_WAIT_MS = 500;

interface EngineEvent {
  readonly Action?: string;
  readonly timeNano?: number;
  readonly Actor?: { readonly ID?: string; readonly Attributes?: Readonly<Record<string, string>> };
}

/**
 * Reports exits of our containers until `signal` aborts. A closed connection is reported as `down` only if a ping fails too; the
 * stream is then retried and resumes where it stopped (`since`). `isPresent`: whether a container is its replica's current one
 * and was not asked to stop. Other exits are not reported, nor are those that the engine's own shutdown or restart caused: the
 * listing after `up` shows them as interrupted.
 */
export async function followEvents(
  api: EngineApi,
  owner: Owner,
  onEvent: (event: RuntimeEvent) => void,
  isPresent: (replicaId: ReplicaId, containerId: string) => boolean,
  signal: AbortSignal,
): Promise<void> {
  const oom = new RecentIds(BOOT_LIMITS.replicas);
  // By container, which ends once: `since` names the last events again, and events that happen together come in any order.
  const told = new RecentIds(BOOT_LIMITS.replicas);
  const signalled = new RecentIds(BOOT_LIMITS.replicas);
  const killedByEngine = new RecentIds(BOOT_LIMITS.replicas);
  const awaitingOom = new Map<string, () => void>();
  let connectedAt = 0;
  let lastNano = BigInt(Date.now()) * 1_000_000n;
  let connected: boolean | undefined;
  let pauseMs = RECONNECT_MS;
  const labels = Object.entries(ownLabels(owner)).map(([name, value]) => `${name}=${value}`);
  const filters = JSON.stringify({ type: ['container'], event: ['die', 'kill', 'oom'], label: labels });

  const reportDown = (reason: string): void => {
    if (connected !== false) onEvent({ type: 'down', reason });
    connected = false;
  };

  /** Rejects if the engine does not answer in time, which ends the stream. */
  const isEngineRestart = async (atMs: number): Promise<boolean> => {
    try {
      return atMs <= (await engineStartedAt(api, { signal, timeoutMs: PING_TIMEOUT_MS, newConnection: true }));
    } catch (error) {
      signal.throwIfAborted();
      reportDown('the engine is shutting down');
      // The stream stays open, because other containers may still finish by themselves.
      if (isEngineGone(error)) return true;
      throw error;
    }
  };

  const oomFollows = (id: string): Promise<boolean> => {
    const arrival = new Promise<void>((resolve) => awaitingOom.set(id, resolve));
    return within(arrival, OOM_EVENT_WAIT_MS).finally(() => awaitingOom.delete(id));
  };

  const take = async (line: string): Promise<void> => {
    const event = parseJson(line) as EngineEvent | undefined;
    const nano = BigInt(Math.round(event?.timeNano ?? 0));
    const replicaId = readLabels(event?.Actor?.Attributes ?? {})?.replicaId;
    const id = event?.Actor?.ID ?? '';
    if (!event || replicaId === undefined) return;
    if (nano > lastNano) lastNano = nano;
    if (event.Action === 'oom') {
      oom.add(id);
      awaitingOom.get(id)?.();
    } else if (event.Action === 'kill') {
      signalled.add(id);
      if (event.Actor?.Attributes?.signal === '9') killedByEngine.add(id);
    }
    if (event.Action !== 'die' || told.has(id)) return;
    told.add(id);
    const limitMet = oom.delete(id);
    const isCauseKnown = killedByEngine.delete(id) || limitMet;
    const atMs = Number(nano / 1_000_000n);
    const isInDoubt = signalled.delete(id) || atMs < connectedAt;
    if (isInDoubt && isPresent(replicaId, id) && (await isEngineRestart(atMs))) {
      // No `up` is due unless the stream ends. It would not if only the clock was set back.
      if (connected && atMs >= connectedAt) throw new Error('the engine has restarted');
      return;
    }
    const code = Number(event.Actor?.Attributes?.exitCode ?? Number.NaN);
    const report = (oomKilled: boolean): void => {
      if (signal.aborted || !isPresent(replicaId, id)) return;
      onEvent({ type: 'exited', replicaId, exitCode: Number.isInteger(code) ? code : null, oomKilled });
    };
    // Not awaited: the `oom` event comes through this stream.
    if (code === KILLED && !isCauseKnown) void oomFollows(id).then(report);
    else report(limitMet && code === KILLED);
  };

  while (!signal.aborted) {
    let reason = 'the engine closed the event stream';
    try {
      const since = `${lastNano / NANOS}.${String(lastNano % NANOS).padStart(9, '0')}`;
      // dockerode's types allow only a number, which cannot hold nanoseconds.
      const query: object = { since, filters };
      const stream = (await dockerClient(api, { signal, timeoutMs: CONNECT_TIMEOUT_MS, newConnection: true }).getEvents(
        query,
      )) as Readable;
      // Also without `down`: behind systemd's socket, an engine can restart without ever failing a ping.
      if (connected !== undefined) {
        connectedAt = Date.now();
        onEvent({ type: 'up' });
      }
      connected = true;
      pauseMs = RECONNECT_MS;
      const watchdog = setInterval(async () => {
        if (!(await answers(api, signal, WATCHDOG_MS))) stream.destroy(new Error('the engine hangs'));
      }, WATCHDOG_MS);
      await eachLine(stream, take).finally(() => clearInterval(watchdog));
    } catch (error) {
      reason = toTaskOrgError(error).message;
    }
    if (signal.aborted) return;
    if (connected !== false && !(await answers(api, signal)) && !signal.aborted) reportDown(reason);
    await delay(pauseMs, undefined, { signal }).catch(() => {});
    pauseMs = Math.min(RECONNECT_LONGEST_MS, pauseMs * RECONNECT_FACTOR);
  }
}

async function answers(api: EngineApi, signal: AbortSignal, timeoutMs = PING_TIMEOUT_MS): Promise<boolean> {
  try {
    await dockerClient(api, { signal, timeoutMs }).ping();
    return true;
  } catch {
    return false;
  }
}

async function eachLine(stream: Readable, take: (line: string) => Promise<void>): Promise<void> {
  const decoder = new TextDecoder();
  let buffered = '';
  for await (const chunk of stream) {
    buffered += decoder.decode(chunk as Uint8Array, { stream: true });
    const lines = buffered.split('\n');
    buffered = lines.pop() ?? '';
    if (buffered.length > LINE_LIMIT) throw new Error('an endless line in the event stream');
    for (const line of lines) if (line !== '') await take(line);
  }
}
