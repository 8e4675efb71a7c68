import { hash } from 'node:crypto';
import { imageFor } from '#model/image-pin.ts';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { ReplicaId, DesiredReplica, ObservedReplica } from '#core/reconcile/types.ts';
import { dataSetOf } from '#model/backups.ts';
import { exposedPorts } from '#model/task-container.ts';
import { composeLabels } from '#model/compose-labels.ts';
import { formatGeneration, parseGeneration } from '#model/generation.ts';
import { type ClusterId, type NodeId, taskId, type WallMs } from '#model/ids.ts';
import { oomScoreOf } from '#model/oom-score.ts';
import { keepsLayer } from '#model/task-spec.ts';
import { resourceHostConfig } from './container-resources.ts';
import { deviceMappings } from './devices.ts';
import { usesImageStopSignal } from '#model/stop-signal.ts';
import { type ContainerBody, readHealthLabel } from './image-health.ts';
import { addressLabel, networkHostConfig, networkingConfig, readAddressLabel } from './container-network.ts';
import { boundAddress, isIngress } from '#model/task-network.ts';
import { containerEnv } from '#model/task-hooks.ts';

// A replica's specification as the engine wants it, and its labels read back. container-options.ts adds the optional settings.

const PREFIX = 'org.task-org.';
export const LABEL = {
  cluster: `${PREFIX}cluster`,
  node: `${PREFIX}node`,
  task: `${PREFIX}task`,
  /** For `docker ps --filter`, since the name of a service's container does not tell its task. */
  taskName: `${PREFIX}name`,
  slot: `${PREFIX}slot`,
  generation: `${PREFIX}generation`,
  specVersion: `${PREFIX}spec-version`,
  /** The replica id, under the label that existing containers carry. */
  replica: `${PREFIX}copy`,
  /** Marks a relay between a Docker network and the service network. It is no replica. */
  relay: `${PREFIX}relay`,
  /** Marks a container that runs before this replica's own. It is no replica. */
  stepOf: `${PREFIX}step-of`,
  /** Cores the replica is pinned to, so that a restarted agent knows them. */
  cpuset: `${PREFIX}cpuset`,
  /** Ids of the GPUs that it holds. */
  gpus: `${PREFIX}gpus`,
  /** Volume to which its writable layer goes when it is removed. */
  layer: `${PREFIX}layer`,
  /** Its slot's host name, if it was created with that. */
  hostname: `${PREFIX}hostname`,
  /** Its `cgroupParent`, so that a restarted agent knows where to fence it. */
  cgroupParent: `${PREFIX}cgroup-parent`,
} as const;

const LOG_MAX_SIZE = '10m';
const LOG_MAX_FILES = '2';

/** The engine's volume `source`, at a VOLUME path of the image. */
export interface ImageMount {
  /** As a volume of the task. */
  readonly name: string;
  readonly source: string;
  readonly path: string;
  /** Set if the files are in its group's data instead of `source`. */
  readonly directory?: string;
}

export interface Owner {
  readonly clusterId: ClusterId;
  readonly nodeId: NodeId;
  /** Of a sandbox: no network but a loopback, no port published, volumes that no other machine's replicas have. */
  readonly isolated?: boolean;
  /** Gives a sandbox the machine's network. */
  readonly hasHostNetwork?: boolean;
}

/** `taskorg-NAME-SLOT-SHORT`; SHORT tells replicas and machines apart, so a second create of the same replica is refused. */
export function containerName(owner: Owner, replica: DesiredReplica): string {
  const short = hash('sha256', `${owner.clusterId} ${owner.nodeId} ${formatReplicaId(replica)}`).slice(0, 6);
  return `taskorg-${owner.isolated ? 'sandbox-' : ''}${replica.spec.name}-${replica.slot}-${short}`;
}

const BRANCH = 'taskorg-branch-';
/**
 * Names the container of a replica that lost against another of its slot; it is kept, stopped, for its data. The container id
 * makes the name unique, because provisional generations may be numbered from the start after each partition.
 */
export const branchName = (replicaId: ReplicaId, containerId: string): string =>
  `${BRANCH}${replicaId.replaceAll(/[^A-Za-z0-9_.-]/g, '-')}-${containerId.slice(0, 12)}`;
export const isBranch = (summary: Pick<ContainerSummary, 'Names'>): boolean =>
  summary.Names?.some((name) => name.startsWith(`/${BRANCH}`)) === true;

/** Volumes belong to a slot of a cluster's task: they move with it, and two clusters on one engine do not meet. */
export const volumeName = (owner: Owner, replica: DesiredReplica, name: string): string =>
  owner.isolated
    ? `taskorg-${owner.nodeId}-${name}`
    : `taskorg-${owner.clusterId.slice(0, 8)}-${dataSetOf(replica.spec.name, replica.slot)}-${name}`;
/** No volume of a task can be called so. */
export const LAYER_VOLUME = '-layer';
export const volumeLabels = (owner: Owner): Record<string, string> =>
  owner.isolated ? ownLabels(owner) : { [LABEL.cluster]: owner.clusterId };

export function ownLabels(owner: Owner): Record<string, string> {
  return { [LABEL.cluster]: owner.clusterId, [LABEL.node]: owner.nodeId };
}

/**
 * Body of POST /containers/create. `pins`: cores for a whole-number CPU share, else a quota is set. `fills`: what the image has in the place
 * of a volume is put into that while it is empty.
 */
export function containerBody(
  owner: Owner,
  replica: DesiredReplica,
  pins: string | undefined,
  fills = true,
  imageMounts: readonly ImageMount[] = [],
): ContainerBody {
  const { spec } = replica;
  return {
    Image: imageFor(spec, process.arch),
    ...(spec.command.length > 0 ? { Entrypoint: spec.command } : {}),
    ...(spec.args.length > 0 ? { Cmd: spec.args } : {}),
    Env: Object.entries({ ...containerEnv(spec.env), ...replicaEnv(replica) }).map(
      ([name, value]) => `${name}=${value}`,
    ),
    ...(replica.hostname === undefined ? {} : { Hostname: replica.hostname }),
    ...(spec.workdir ? { WorkingDir: spec.workdir } : {}),
    ...(spec.user ? { User: spec.user } : {}),
    ...(usesImageStopSignal(spec) ? {} : { StopSignal: spec.stopSignal }),
    Tty: false,
    OpenStdin: false,
    ...((spec.oneOff?.attached || replica.stdinFile !== undefined) && spec.stdinOpen && { StdinOnce: true }),
    AttachStdout: false,
    AttachStderr: false,
    ExposedPorts: Object.fromEntries(
      [...spec.ports.map((p) => `${p.container}/${p.protocol}`), ...exposedPorts(spec)].map((port) => [port, {}]),
    ),
    Labels: {
      ...spec.labels,
      ...(owner.isolated ? {} : composeLabels(spec, replica.slot)),
      ...ownLabels(owner),
      ...addressLabel(replica),
      [LABEL.task]: replica.taskId,
      [LABEL.taskName]: spec.name,
      [LABEL.slot]: String(replica.slot),
      [LABEL.generation]: formatGeneration(replica.generation),
      [LABEL.specVersion]: String(replica.specVersion),
      [LABEL.replica]: formatReplicaId(replica),
      [LABEL.hostname]: replica.hostname ?? '',
      [LABEL.cgroupParent]: spec.cgroupParent ?? '',
      [LABEL.gpus]: replica.gpuIds?.join(',') ?? '',
      ...(pins === undefined ? {} : { [LABEL.cpuset]: pins }),
      ...(keepsLayer(spec) ? { [LABEL.layer]: volumeName(owner, replica, LAYER_VOLUME) } : {}),
    },
    ...(owner.isolated ? {} : networkingConfig(replica)),
    HostConfig: hostConfig(owner, replica, pins, fills, imageMounts),
  };
}

const replicaEnv = (replica: DesiredReplica): Record<string, string> => ({
  TASKORG_TASK: replica.spec.name,
  TASKORG_SLOT: String(replica.slot),
  TASKORG_GENERATION: formatGeneration(replica.generation),
});

function hostConfig(
  owner: Owner,
  replica: DesiredReplica,
  pins: string | undefined,
  fills: boolean,
  imageMounts: readonly ImageMount[],
): object {
  const { spec } = replica;
  const declared = spec.volumes.map((v) => ({ ...v, source: volumeName(owner, replica, v.name) }));
  const bindings = new Map<string, { HostIp?: string; HostPort: string }[]>();
  for (const p of owner.isolated ? [] : spec.ports.filter((port) => !isIngress(port))) {
    // On the service network, the agent relays it. Outside, it answers on this machine only.
    if (p.everyMachine && replica.network !== undefined) continue;
    const key = `${p.container}/${p.protocol}`;
    const HostIp = boundAddress(p);
    const address = HostIp === undefined ? {} : { HostIp };
    bindings.set(key, [...(bindings.get(key) ?? []), { ...address, HostPort: p.host === 0 ? '' : String(p.host) }]);
  }
  return {
    // Only the agent starts replicas.
    RestartPolicy: { Name: 'no' },
    Privileged: false,
    OomScoreAdj: oomScoreOf(replica),
    ...(owner.isolated ? { NetworkMode: owner.hasHostNetwork ? 'host' : 'none' } : networkHostConfig(replica)),
    PortBindings: Object.fromEntries(bindings),
    ...resourceHostConfig(spec, pins),
    Mounts: [...declared, ...imageMounts.map((v) => ({ ...v, readOnly: false, noCopy: undefined }))].map((v) => ({
      Type: 'volume',
      Source: v.source,
      Target: v.path,
      ReadOnly: v.readOnly,
      VolumeOptions: { Labels: volumeLabels(owner), NoCopy: !fills || v.noCopy === true },
    })),
    LogConfig: { Type: 'json-file', Config: { 'max-size': LOG_MAX_SIZE, 'max-file': LOG_MAX_FILES } },
    ...deviceMappings(spec, replica.gpuIds),
  };
}

/** One element of GET /containers/json. */
export interface ContainerSummary {
  readonly Id: string;
  readonly Names?: readonly string[];
  readonly Labels: Readonly<Record<string, string>>;
  readonly State: string;
  readonly Status: string;
  readonly Mounts?: readonly { readonly Name?: string; readonly Destination: string }[] | null;
  readonly Ports?:
    | readonly { readonly PrivatePort: number; readonly PublicPort?: number; readonly Type: string }[]
    | null;
}

/** Undefined when the labels are not those of a replica. */
export function readSummary(summary: ContainerSummary, startedAt: WallMs | null): ObservedReplica | undefined {
  const name = readLabels(summary.Labels);
  if (!name) return undefined;
  const exit = /^Exited \((\d+)\)/.exec(summary.Status)?.[1];
  const running = isRunning(summary.State);
  const gpus = summary.Labels[LABEL.gpus];
  return {
    ...name,
    runtime: 'docker',
    handle: summary.Id,
    ...readAddressLabel(summary.Labels),
    ...readHealthLabel(summary.Labels),
    ...(gpus ? { gpuIds: gpus.split(',') } : {}),
    running,
    startedAt,
    exitCode: running || exit === undefined ? null : Number(exit),
    ports: boundPorts(
      (summary.Ports ?? []).map((p) => ({ container: p.PrivatePort, host: p.PublicPort, protocol: p.Type })),
    ),
  };
}

export const isRunning = (state: string): boolean =>
  state === 'running' || state === 'paused' || state === 'restarting';

type ReplicaName = Pick<ObservedReplica, 'replicaId' | 'taskId' | 'slot' | 'generation' | 'specVersion'>;

export function nameOf({ taskId, slot, generation, specVersion }: Omit<ReplicaName, 'replicaId'>): ReplicaName {
  const name = { taskId, slot, generation, specVersion };
  return { replicaId: formatReplicaId(name), ...name };
}

export function readLabels(labels: Readonly<Record<string, string>>): ReplicaName | undefined {
  const generation = parseGeneration(labels[LABEL.generation] ?? '');
  const task = labels[LABEL.task];
  const slot = Number(labels[LABEL.slot] ?? Number.NaN);
  const specVersion = Number(labels[LABEL.specVersion] ?? Number.NaN);
  if (generation === undefined || task === undefined || !Number.isInteger(slot) || !Number.isInteger(specVersion))
    return undefined;
  const name = nameOf({ taskId: taskId(task), slot, generation, specVersion });
  return labels[LABEL.replica] === name.replicaId ? name : undefined;
}

/** Bound ports, each once (engines list IPv4 and IPv6 apart). */
export function boundPorts(
  found: readonly { readonly container: number; readonly host: number | undefined; readonly protocol: string }[],
): ObservedReplica['ports'] {
  const ports = new Map<string, ObservedReplica['ports'][number]>();
  for (const { container, host, protocol } of found) {
    if (host === undefined || (protocol !== 'tcp' && protocol !== 'udp')) continue;
    const key = `${container}/${protocol}`;
    if (!ports.has(key)) ports.set(key, { container, host, protocol });
  }
  return [...ports.values()];
}
