import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { DesiredReplica, ReplicaId } from '#core/reconcile/types.ts';
import { dropOldest } from '#core/drop-oldest.ts';
import { BOOT_LIMITS } from '#model/boot-protocol.ts';
import { sameGeneration } from '#model/generation.ts';
import { hookEnv, PRE_STOP_MS } from '#model/task-hooks.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { Runtime } from '#ports/runtime.ts';
import type { FeatureService } from '#services/feature-service.ts';
import { envOwner } from '#features/applications/secrets/model.ts';
import { openEnv } from '#features/applications/secrets/service.ts';
import type { FeatureContext } from '#features/context.ts';
import { describeError, describeFailure, hookName, outcomeOf } from './outcome.ts';
import { type PreStartDependencies, PreStartSteps } from './pre-start.ts';

/** Its pre-start hook must come after those that change the replica. */
export function createLifecycleHookService(
  ctx: Pick<FeatureContext, 'driver' | 'clock' | 'dataKeys'>,
  others: Pick<PreStartDependencies, 'fetchImage' | 'flush'>,
): FeatureService {
  const { driver, clock } = ctx;
  /** A replica may start again after its `preStop`, as when the container whose namespaces it shares was replaced. */
  const afterPreStop = new Set<ReplicaId>();

  /** After a crash or a restart of the engine, Docker starts the same container again, without hooks. */
  const hasRunHere = (replica: DesiredReplica): boolean =>
    driver.peer
      .replicas()
      .some(
        (one) =>
          one.taskId === replica.taskId &&
          one.slot === replica.slot &&
          sameGeneration(one.generation, replica.generation) &&
          (one.specVersion ?? 1) === replica.specVersion &&
          one.startedAt !== null,
      );

  return {
    preStart: async (replica, start) => {
      const { spec } = replica;
      if (spec.volumesOnly) return replica;
      const replicaId = formatReplicaId(replica);
      if (spec.postStart !== undefined && (afterPreStop.has(replicaId) || !hasRunHere(replica)))
        start.afterStart?.((signal) => {
          afterPreStop.delete(replicaId);
          return runInside(start.runtime, replicaId, spec, 'postStart', signal);
        });
      if (spec.preStart === undefined || spec.oneOff) return replica;
      const steps = new PreStartSteps({ driver, clock, ...others }, replica, start);
      if (await steps.claim()) start.beforeRun?.(async (created) => created && (await steps.run(created)));
      return replica;
    },
    beforeStop: async (replicaId, spec, runtime, signal) => {
      if (spec.preStop === undefined || spec.volumesOnly || spec.oneOff) return undefined;
      afterPreStop.add(replicaId);
      dropOldest(afterPreStop, BOOT_LIMITS.replicas);
      const env = openEnv(ctx.dataKeys, envOwner(spec), spec.env);
      const limit = AbortSignal.timeout(PRE_STOP_MS);
      const failure = await runInside(
        runtime,
        replicaId,
        { ...spec, env },
        'preStop',
        AbortSignal.any([signal, limit]),
      );
      return failure && limit.aborted ? `pre_stop did not end within ${PRE_STOP_MS / 1000} s` : failure;
    },
  };
}

/** Runs the hooks in order, and returns why the first one failed. `spec` has its variables decrypted. */
async function runInside(
  runtime: Runtime,
  replicaId: ReplicaId,
  spec: TaskSpec,
  kind: 'postStart' | 'preStop',
  signal: AbortSignal,
): Promise<string | undefined> {
  for (const [index, hook] of (spec[kind] ?? []).entries()) {
    const name = hookName(kind, index);
    const env = hookEnv(spec.env, kind, index);
    const options = { user: '', workdir: '', ...hook, env, tty: false, interactive: false, size: null };
    try {
      const outcome = await unlessAborted(runtime.exec(replicaId, options, signal).then(outcomeOf), signal);
      const failure = describeFailure(name, outcome);
      if (failure !== undefined) return failure;
    } catch (error) {
      return describeError(name, error);
    }
  }
  return undefined;
}
