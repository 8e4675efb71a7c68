import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { DesiredReplica, ObservedReplica } from '#core/reconcile/types.ts';
import type { KillTarget } from '#model/boot-protocol.ts';
import { pollUntil } from '#driver/retry.ts';
import { dockerNameOf } from '#model/container-name.ts';
import { TaskOrgError } from '#model/errors.ts';
import { wallMs } from '#model/ids.ts';
import { keepsLayer } from '#model/task-spec.ts';
import type { Log } from '#ports/log.ts';
import type { Register } from '#ports/runtime.ts';
import { targetStands } from './container-cgroup.ts';
import type { Inheritance } from './container-files.ts';
import { giveLayer } from './container-layer.ts';
import { ownContainers } from './container-listing.ts';
import { begin } from './container-memory.ts';
import { takeName } from './container-naming.ts';
import {
  boundPorts,
  containerBody,
  containerName,
  type ContainerSummary,
  type ImageMount,
  isRunning,
  LABEL,
  nameOf,
  type Owner,
  ownLabels,
} from './container-spec.ts';
import { runStep } from './container-steps.ts';
import { createDatabaseLinks } from './database-links.ts';
import { dockerClient } from './docker-client.ts';
import { CALL_TIMEOUT_MS, type EngineApi, EngineError, ignoreMissing } from './engine-api.ts';
import { isEngineOutage } from './engine-outage.ts';
import type { ContainerRuntimeState, Engine } from './engine-state.ts';
import { type ContainerBody, readHealthLabel, withImageHealth } from './image-health.ts';
import { type ResolvedMounts, resolveMounts, withSelinuxLabels } from './shared-mounts.ts';
import { isKeptStopped } from './stopped-containers.ts';
import { withSubPathsMounted } from './sub-path-mounts.ts';
import { coresToPin } from '#model/reservations.ts';
import { withContainerOptions } from './container-options.ts';
import { readAddressLabel } from './container-network.ts';

export interface StartDependencies {
  readonly api: EngineApi;
  readonly engine: Engine;
  readonly owner: Owner;
  readonly state: ContainerRuntimeState;
  readonly log: Log;
  readonly imageMounts: readonly ImageMount[];
  /** Resolves when the replica's data is in place. Undefined: it already is, and the engine may fill empty volumes. */
  readonly untilReady: (() => Promise<void>) | undefined;
  /** Kills and removes. Rejects only if the engine is gone and the container is proven dead. */
  readonly remove: (containerId: string, cause?: unknown) => Promise<void>;
  readonly inheritance: Inheritance | undefined;
  /** Lets other replicas start during `work`. */
  readonly outsideQueue: <T>(work: () => Promise<T>) => Promise<T>;
}

const EXIT_POLL_MS = 100;
/** A container that exits at once loses its cgroup before the engine shows it as ended, by seconds on a busy machine. */
const EXIT_REPORT_MS = 10_000;
/** Characters of the engine's warnings that are shown with the task. */
const WARNING_LIMIT = 1024;

interface Created {
  readonly id: string;
  readonly body: ContainerBody;
  readonly running?: ObservedReplica;
  /** For example, about a limit that the kernel cannot enforce. */
  readonly warning?: string;
  readonly mounts?: ResolvedMounts | undefined;
}

interface Inspection {
  readonly Id: string;
  readonly Config: { readonly StopSignal?: string; readonly Labels: Readonly<Record<string, string>> | null };
  readonly State: {
    readonly Status: string;
    readonly Pid: number;
    readonly StartedAt: string;
    readonly ExitCode: number;
  };
  readonly NetworkSettings: { readonly Ports: Readonly<Record<string, readonly { HostPort: string }[] | null>> | null };
}

/**
 * One create and one start, as with the bare engine; an inspection only where something must be learnt (the engine's cgroup
 * parent, ports chosen by it). A container of the same replica that is over is removed first; named volumes stay. `signal`
 * aborted, or an error: the container is killed and removed before this rejects.
 */
export async function startContainer(
  deps: StartDependencies,
  replica: DesiredReplica,
  register: Register,
  signal: AbortSignal,
): Promise<ObservedReplica> {
  const { api, engine, state } = deps;
  const { cgroupParent } = replica.spec;
  const replicaId = formatReplicaId(replica);
  signal.throwIfAborted();
  const made = await createContainer(deps, replica);
  if (made.running) {
    // The supervisor of a restarted agent may not know it.
    await register(engine.cgroups.target(made.id, cgroupParent));
    return made.running;
  }
  const { id } = made;
  try {
    const withoutFiles = await deps.inheritance?.moveInto(id);
    await deps.untilReady?.();
    signal.throwIfAborted();
    const beginning = keepsLayer(replica.spec) ? await giveLayer(api, replica, id) : {};
    const target = engine.cgroups.target(id, cgroupParent);
    state.containers.set(replicaId, { id, target });
    const { owner } = deps;
    const context = {
      api,
      engine,
      owner,
      replicaId,
      id,
      target,
      body: made.body,
      mounts: made.mounts,
      register,
      signal,
    };
    await register(target, { runStep: (step, read) => deps.outsideQueue(() => runStep(context, step, read)) });
    const wanted = wantedName(owner, replica);
    if (wanted !== undefined)
      await takeName(api, owner, { present: id, wanted, labels: made.body.Labels as ContainerSummary['Labels'] });
    signal.throwIfAborted();
    const { note } = await withSubPathsMounted(made.mounts?.subPathLinks, async () => {
      await createDatabaseLinks(api, id, made.mounts?.databases ?? []);
      signal.throwIfAborted();
      return await begin(api, id, beginning);
    });
    signal.throwIfAborted();
    const observed = await learn(deps, replica, id, register, signal);
    signal.throwIfAborted();
    const notes = [note, withoutFiles, made.warning].filter(Boolean).join('; ');
    return notes === '' ? observed : { ...observed, note: notes };
  } catch (error) {
    // The call that was answered with an error may have run something, and the abort came while a start was under way.
    state.containers.delete(replicaId);
    state.startedAt.delete(id);
    state.stopSignals.delete(id);
    state.ended.delete(id);
    engine.pins.release(replicaId);
    // After an outage the container is removed, not kept.
    if (isEngineOutage(error))
      await deps.inheritance
        ?.undo()
        .catch((cause: unknown) => deps.log.error({ copyId: replicaId, error: String(cause) }, 'its files were lost'));
    await deps.remove(id, error);
    throw error;
  } finally {
    deps.inheritance?.finish();
  }
}

/** The abort signal is not passed on: an engine finishes what it was asked, and then we must know the container's id. */
async function createContainer(deps: StartDependencies, replica: DesiredReplica): Promise<Created> {
  const { api, engine, owner } = deps;
  const { cgroupParent } = replica.spec;
  const replicaId = formatReplicaId(replica);
  const name = containerName(owner, replica);
  // A sandbox does not know which cores the machine's replicas are pinned to, so it uses a share of all cores.
  const pins = owner.isolated ? undefined : engine.pins.take(replicaId, coresToPin(replica.spec), replica.spec.cpuset);
  const body = containerBody(owner, replica, pins, deps.untilReady === undefined, deps.imageMounts);
  let mounts: ResolvedMounts | undefined;
  const create = async (): Promise<Created> => {
    const asked = withContainerOptions(body, replica.spec, replica.joined);
    const complete = await withImageHealth(
      api,
      engine.usesSelinux ? withSelinuxLabels(asked, replica) : asked,
      replica.spec,
    );
    const { Id, Warnings } = await api.call<{ Id: string; Warnings?: readonly string[] | null }>({
      method: 'POST',
      path: '/containers/create',
      query: { name },
      body: deps.inheritance?.withHostname(complete) ?? complete,
    });
    if (!Warnings?.length) return { id: Id, body: complete, mounts };
    deps.log.warn({ copyId: replicaId, warnings: Warnings }, 'the engine created the container with warnings');
    return { id: Id, body: complete, mounts, warning: `engine warning: ${Warnings.join(' ')}`.slice(0, WARNING_LIMIT) };
  };
  /** `old` is an earlier container of the same replica. */
  const reuseOrCreate = async (old: Inspection | undefined): Promise<Created> => {
    if (old && old.State.Status !== 'removing' && old.State.Status !== 'dead') {
      const pinned = old.Config.Labels?.[LABEL.cpuset];
      if (pinned !== undefined) engine.pins.restore(replicaId, pinned);
      if (isRunning(old.State.Status)) {
        if (!engine.cgroups.hasLearnt(cgroupParent)) engine.cgroups.learn(old.Id, old.State.Pid, cgroupParent);
        deps.state.containers.set(replicaId, { id: old.Id, target: engine.cgroups.target(old.Id, cgroupParent) });
        return { id: old.Id, body, running: asInspected(replica, old) };
      }
    }
    if (old) await deps.remove(old.Id);
    return await create();
  };
  try {
    mounts = await resolveMounts(api, owner, replica, body, deps.imageMounts, engine.rootDir);
    return await reuseOrCreate(await findRenamed(deps, replica));
  } catch (error) {
    if (error instanceof EngineError && error.status === 409) {
      const old = await inspect(api, name);
      // Only what is ours may be removed: the name may have been taken by a person.
      if (old && !isOf(owner, replicaId, old)) throw error;
      return await reuseOrCreate(old);
    }
    engine.pins.release(replicaId);
    throw error;
  }
}

const wantedName = (owner: Owner, { spec }: DesiredReplica): string | undefined =>
  owner.isolated ? undefined : dockerNameOf(spec);

/** The engine refuses a second container of a replica only while the first has the name with which it was created. */
async function findRenamed(
  { api, owner }: StartDependencies,
  replica: DesiredReplica,
): Promise<Inspection | undefined> {
  if (wantedName(owner, replica) === undefined) return undefined;
  const ofReplica = { [LABEL.replica]: formatReplicaId(replica) };
  const all = await ownContainers(api, owner, AbortSignal.timeout(CALL_TIMEOUT_MS), ofReplica);
  const found = all.find((one) => !isKeptStopped(one));
  return found && (await inspect(api, found.Id));
}

function isOf(owner: Owner, replicaId: string, container: Inspection): boolean {
  const words = container.Config.Labels ?? {};
  return (
    words[LABEL.replica] === replicaId &&
    Object.entries(ownLabels(owner)).every(([name, value]) => words[name] === value)
  );
}

async function inspect(api: EngineApi, idOrName: string): Promise<Inspection | undefined> {
  return await dockerClient(api).getContainer(idOrName).inspect().catch(ignoreMissing);
}

/**
 * What only a running container tells: where the engine put its cgroup, which ports it chose, and when it started by the
 * engine's own word, which is the same after a restart of the agent.
 */
async function learn(
  deps: StartDependencies,
  replica: DesiredReplica,
  id: string,
  register: (how: KillTarget) => Promise<void>,
  signal: AbortSignal,
): Promise<ObservedReplica> {
  const { api, engine, state, log } = deps;
  const { cgroupParent } = replica.spec;
  const replicaId = formatReplicaId(replica);
  const now = await inspect(api, id);
  if (!now)
    throw new TaskOrgError('runtime_failed', `the container of ${replicaId} was removed by another program`, {
      retryable: true,
    });
  const startedAt = Date.parse(now.State.StartedAt);
  if (startedAt > 0) state.startedAt.set(id, wallMs(startedAt));
  if (now.Config.StopSignal) state.stopSignals.set(id, now.Config.StopSignal);
  if (now.State.Pid > 0) engine.cgroups.learn(id, now.State.Pid, cgroupParent);
  // Compared with what was registered, not with what was known just before: another container, started meanwhile, may have
  // taught the engine's parent group first.
  const target = engine.cgroups.target(id, cgroupParent);
  if (JSON.stringify(target) !== JSON.stringify(state.containers.get(replicaId)?.target)) {
    state.containers.set(replicaId, { id, target });
    await register(target);
  }
  const isUnseen = !targetStands(target) && isRunning(now.State.Status);
  if (isUnseen && !(await endsWithin(api, id, replica.exclusive ? EXIT_REPORT_MS : 0, signal))) {
    // An engine in a virtual machine or another cgroup namespace: only it could end the replica.
    if (replica.exclusive)
      throw new TaskOrgError('runtime_failed', `the cgroup of ${replicaId} cannot be seen, so it could not be fenced`, {
        hint: 'run the peer on the machine of the engine, as root, or set onPartition: keep',
      });
    log.warn({ copyId: replicaId }, 'the cgroup of a container cannot be seen: only the engine can end it');
  }
  return asInspected(replica, now);
}

async function endsWithin(api: EngineApi, id: string, timeoutMs: number, signal: AbortSignal): Promise<boolean> {
  const hasEnded = async (): Promise<boolean> => {
    const found = await inspect(api, id);
    return !found || !isRunning(found.State.Status);
  };
  return (await pollUntil(hasEnded, { everyMs: EXIT_POLL_MS, timeoutMs, signal })) === true;
}

function asInspected(replica: DesiredReplica, of: Inspection): ObservedReplica {
  const running = isRunning(of.State.Status);
  const startedAt = Date.parse(of.State.StartedAt);
  const ports = Object.entries(of.NetworkSettings.Ports ?? {}).flatMap(([key, bound]) => {
    const [container, protocol = 'tcp'] = key.split('/');
    return (bound ?? []).map((b) => ({ container: Number(container), host: Number(b.HostPort), protocol }));
  });
  return {
    ...nameOf(replica),
    runtime: 'docker',
    handle: of.Id,
    ...readAddressLabel(of.Config.Labels),
    ...readHealthLabel(of.Config.Labels),
    running,
    startedAt: startedAt > 0 ? wallMs(startedAt) : null,
    exitCode: running ? null : of.State.ExitCode,
    ports: boundPorts(ports),
  };
}
