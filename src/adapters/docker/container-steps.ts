import type { ReplicaId } from '#core/reconcile/types.ts';
import type { KillTarget } from '#model/boot-protocol.ts';
import { TaskOrgError } from '#model/errors.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { AttachedSession, StepOptions } from '#ports/runtime.ts';
import { isFrozen } from '../process/fence-target.ts';
import { killTarget } from '../process/kill-target.ts';
import { attachToContainer } from './container-attach.ts';
import { type ContainerSummary, LABEL, type Owner, ownLabels } from './container-spec.ts';
import { createDatabaseLinks } from './database-links.ts';
import { dockerClient } from './docker-client.ts';
import { type EngineApi, EngineError, ignoreMissing } from './engine-api.ts';
import { isEngineOutage } from './engine-outage.ts';
import { engineStartedAt } from './engine-start.ts';
import type { Engine } from './engine-state.ts';
import type { ContainerBody } from './image-health.ts';
import type { ResolvedMounts } from './shared-mounts.ts';
import { withSubPathsMounted } from './sub-path-mounts.ts';

// Runs a container to its end, with the mounts and the network of a replica whose own container is created but not started.

/** The settings that a step takes from its replica. As under Docker, it has none of the replica's limits and privileges. */
const INHERITED = [
  'NetworkMode',
  'Dns',
  'DnsSearch',
  'DnsOptions',
  'ExtraHosts',
  'OomScoreAdj',
  'CpuShares',
  'UsernsMode',
  'Runtime',
];

export interface StepContext {
  readonly api: EngineApi;
  readonly engine: Engine;
  readonly owner: Owner;
  readonly replicaId: ReplicaId;
  /** The replica's container, and the request that created it. */
  readonly id: string;
  readonly body: ContainerBody;
  readonly target: KillTarget;
  readonly mounts: ResolvedMounts | undefined;
  /** Tells the supervisor what to fence for this replica. */
  register(how: KillTarget): Promise<void>;
  readonly signal: AbortSignal;
}

function stepBody({ owner, replicaId, id, body }: StepContext, step: StepOptions): object {
  const host = Object.entries(body.HostConfig as object).filter(([key]) => INHERITED.includes(key));
  const inherited = (body.Env as string[]).filter(
    (entry) => !Object.hasOwn(step.env, entry.slice(0, entry.indexOf('='))),
  );
  return {
    Image: step.image ?? body.Image,
    Cmd: step.command,
    User: step.user,
    WorkingDir: step.workdir,
    Env: [...inherited, ...Object.entries(step.env).map(([name, value]) => `${name}=${value}`)],
    Healthcheck: { Test: ['NONE'] },
    Labels: { ...ownLabels(owner), [LABEL.stepOf]: replicaId, [LABEL.replica]: '' },
    NetworkingConfig: body.NetworkingConfig,
    HostConfig: { ...Object.fromEntries(host), VolumesFrom: [id], Privileged: step.privileged === true },
  };
}

export async function runStep<T>(
  context: StepContext,
  step: StepOptions,
  read: (session: AttachedSession) => Promise<T>,
): Promise<T> {
  const { api, engine, mounts, register, signal } = context;
  const body = stepBody(context, step);
  const { Id: id } = await api
    .call<{ Id: string }>({ method: 'POST', path: '/containers/create', body })
    .catch(asRefusal);
  const container = dockerClient(api).getContainer(id);
  const ended = new AbortController();
  let result: T;
  try {
    const options = { tty: false, interactive: false };
    const session = await attachToContainer(api, id, options, AbortSignal.any([signal, ended.signal]));
    const beganAt = Date.now();
    await register(engine.cgroups.target(id));
    await withSubPathsMounted(mounts?.subPathLinks, async () => {
      await createDatabaseLinks(api, id, mounts?.databases ?? []);
      signal.throwIfAborted();
      await container.start().catch(asRefusal);
    });
    if (!engine.cgroups.hasLearnt()) {
      // The engine's first container shows where it puts their cgroups.
      const { Pid } = (await container.inspect()).State;
      if (Pid > 0) engine.cgroups.learn(id, Pid);
      await register(engine.cgroups.target(id));
    }
    result = await unlessAborted(read(session), signal);
    // An engine that shuts down stops the step, whose exit code then says nothing about its work.
    if ((await engineStartedAt(api, { signal, newConnection: true })) > beganAt)
      throw new TaskOrgError('runtime_failed', 'the engine restarted during pre_start', { retryable: true });
  } finally {
    ended.abort();
    await removeStep(api, engine, id);
  }
  signal.throwIfAborted();
  await register(context.target);
  return result;
}

/** For example, of a command or a user that the image lacks. */
function asRefusal(error: unknown): never {
  if (error instanceof EngineError && !isEngineOutage(error))
    throw new TaskOrgError('refused', error.message, { cause: error });
  throw error;
}

/** Its own anonymous volumes go with it. The engine keeps those that it has from the replica. */
async function removeStep(api: EngineApi, engine: Engine, id: string): Promise<void> {
  const target = engine.cgroups.target(id);
  // The engine would thaw it first.
  if (isFrozen(target)) await killTarget(target);
  try {
    await dockerClient(api).getContainer(id).remove({ force: true, v: true }).catch(ignoreMissing);
  } catch (error) {
    await killTarget(target);
    throw error;
  }
}

/** Removes the steps whose start is over, because the agent was killed or the engine did not answer. */
export async function removeAbandonedSteps(
  api: EngineApi,
  engine: Engine,
  containers: readonly ContainerSummary[],
  isStarting: (replicaId: ReplicaId) => boolean,
): Promise<void> {
  for (const { Id, Labels } of containers) {
    const replicaId = Labels[LABEL.stepOf];
    if (replicaId !== undefined && !Labels[LABEL.replica] && !isStarting(replicaId)) await removeStep(api, engine, Id);
  }
}
