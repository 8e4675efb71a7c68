import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { excludedBy } from '#core/backup/exclusions.ts';
import { copyConstraintsOf } from '#core/state/groups.ts';
import { peerName } from '#core/state/peer-name.ts';
import { encodeCbor } from '#model/cbor.ts';
import type { NodeId } from '#model/ids.ts';
import { hashText, rendezvousScore } from '#model/rendezvous.ts';
import type { KeptLogs } from '#ports/kept-logs.ts';
import { isThere } from '#services/api/task-data.ts';
import type { FeatureService } from '#services/feature-service.ts';
import { startRounds } from '#services/rounds.ts';
import type { FeatureContext } from '#features/context.ts';
import { isStateful, jobs } from '#features/compute/jobs/core.ts';
import { createAnswerer } from './answers.ts';
import { Copier } from './copier.ts';
import { COPY, type Method } from './messages.ts';
import { localExpiry } from '#services/local-expiry.ts';
import { expiredRuns, LOG_LIMITS, type RunInfo } from './model.ts';
import { LogReader } from './reader.ts';
import { Recorder } from './recorder.ts';
import { stackLogRoute } from './stack-log.ts';
import { LogStore } from './store.ts';

const TIMEOUT_MS = 4000;
const POLL_PATIENCE_MS = 300;
const REPAIR_EVERY_MS = 5000;
const PRUNE_EVERY_MS = 60_000;

export interface LogService extends FeatureService {
  readonly kept: KeptLogs;
}

export function createLogService(ctx: FeatureContext): LogService {
  const { driver, transport, clock, log } = ctx;
  const { peer } = driver;
  const { self } = transport;
  const store = new LogStore(join(ctx.dataDir, 'logs'), log);
  const machines = (): NodeId[] => [...peer.state().peers.keys()].filter(isThere(peer));
  const score = (node: NodeId): number => rendezvousScore(hashText(node), hashText(self));

  async function ask<R, A>(node: NodeId, method: Method<R, A>, request: R, signal?: AbortSignal): Promise<A> {
    const payload = encodeCbor(request);
    const local = node === self && answer(method.name, payload, signal ?? AbortSignal.timeout(TIMEOUT_MS), self);
    if (local) return method.answer(await local);
    if (!transport.connected().includes(node)) await transport.dial(node, AbortSignal.timeout(TIMEOUT_MS));
    return method.answer(
      await transport.request(node, method.name, payload, { timeoutMs: TIMEOUT_MS, ...(signal && { signal }) }),
    );
  }

  function mayHold(node: NodeId, run: RunInfo): boolean {
    const state = peer.state();
    const task = state.tasks.get(run.taskId);
    const constraints = task ? copyConstraintsOf(state, task) : (run.constraints ?? []);
    return constraints.length === 0 || !excludedBy({ state, facts: peer.facts() }, constraints).includes(node);
  }

  const copier = new Copier({
    store,
    candidates: () =>
      machines()
        .filter((node) => node !== self && !peer.state().peers.get(node)?.witness)
        .sort((a, b) => score(b) - score(a)),
    mayHold,
    send: (node, parts) => ask(node, COPY, parts),
    nameOf: (node) => peerName(peer.state(), node),
    now: () => clock.mono(),
  });
  const recorder = new Recorder(ctx, store, (run) => copier.onChanged(run));
  const answer = createAnswerer(store, copier, (run) => recorder.refresh(run));

  function isWanted({ job, taskId }: RunInfo): boolean {
    return job ? jobs.get(peer.state(), job.name)?.index === job.index : peer.state().tasks.has(taskId);
  }

  const mayExpire = localExpiry(peer, clock);
  async function prune(): Promise<void> {
    const runs = store.all();
    const now = mayExpire(LOG_LIMITS.removedTaskMs) ? clock.wall() : 0;
    if (expiredRuns(runs, isWanted, now).length === 0) return;
    // Records that lag may lack a new job. The limits of size hold without them.
    const isCurrent = (await driver.readCurrent()).ok;
    for (const run of expiredRuns(runs, isCurrent ? isWanted : () => true, now)) await store.remove(run);
  }

  async function handOverExcluded(): Promise<void> {
    for (const run of store.all())
      if (!run.isOpen && !mayHold(self, run.info) && (await copier.handOver(run))) await store.remove(run);
  }

  const rounds: { stop(): Promise<void> }[] = [];
  const every = (pauseMs: number, round: () => Promise<void>) =>
    rounds.push(
      startRounds({ clock, pauseMs }, round, (error) => log.warn({ error: String(error) }, 'upkeep of logs failed')),
    );

  return {
    kept: new LogReader({ self, machines, ask }),
    routes: stackLogRoute,
    preStart: async (replica, { beforeRun }) => {
      await recorder.beforeStart(replica);
      beforeRun?.(() => recorder.beforeRun(replica));
      return replica;
    },
    onReplicaEvent: (event) => recorder.onEvent(event),
    beforeEnd: async ({ replicaId, hasSucceeded, spec }, signal) => {
      const run = await recorder.ended(replicaId, hasSucceeded);
      // `why` lists the runs of a task that can fail over within its attempt, so even empty ones are copied.
      if (run && hasSucceeded && !isStateful(spec) && copier.skipEmpty(run)) return undefined;
      if (run) await Promise.all([store.flush(run), copier.copyNow(run, signal)]);
      return undefined;
    },
    onRequest: answer,
    start: () => {
      every(LOG_LIMITS.intervalMs, async () => {
        await recorder.round(() => delay(POLL_PATIENCE_MS, undefined, { ref: false }));
        void copier.round();
      });
      every(REPAIR_EVERY_MS, async () => {
        copier.findRepairs();
        await store.retry();
        if (store.all().some(({ info }) => info.isTemporary && !isWanted(info))) await prune();
      });
      every(PRUNE_EVERY_MS, prune);
      every(PRUNE_EVERY_MS, handOverExcluded);
    },
    stop: async () => {
      await Promise.all(rounds.map((round) => round.stop()));
      await recorder.stop();
      await Promise.race([copier.round(), delay(POLL_PATIENCE_MS, undefined, { ref: false })]);
    },
  };
}
