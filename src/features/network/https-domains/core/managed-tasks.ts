import { Type } from 'typebox';
import type { ClusterView } from '#core/master/cluster-view.ts';
import type { LeaderController } from '#core/peer/controllers.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { taskRemove, taskSubmit, taskUpdate } from '#core/state/apply-tasks.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK } from '#core/state/results.ts';
import { digestOf } from '#core/state/stable.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeFacts } from '#model/facts.ts';
import { monoMs, type TaskId, wallMs } from '#model/ids.ts';
import { Closed, Str } from '#model/record-schemas.ts';
import { submissionId } from '#model/submission-id.ts';
import type { TaskDocument } from '#model/task-document-schema.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import { TaskSpec } from '#model/task-spec.ts';
import {
  ADDRESS_TASK,
  CONTROL_DIRECTORY,
  hasDomains,
  HEALTH_PATH,
  imageOf,
  managedSpecs,
  PROXY_TASK,
  wantedAddress,
} from '../model.ts';

// The cluster runs these tasks while it has a domain or a floating address.

const RETRY_MS = 5000;

/** The host's network gives it the client's address over IPv4 and IPv6, and a route to every task. */
export const proxyDocument = (image: string): TaskDocument => ({
  name: PROXY_TASK,
  image,
  command: ['caddy', 'run', '--config', `${CONTROL_DIRECTORY}/start.json`],
  env: { XDG_CONFIG_HOME: '/tmp', XDG_DATA_HOME: '/tmp' },
  user: '0',
  mode: 'global',
  networks: ['host'],
  priority: 1000,
  backup: 'off',
  readOnly: true,
  tmpfs: ['/tmp:size=64m'],
  capDrop: ['ALL'],
  capAdd: ['NET_BIND_SERVICE'],
  securityOpt: ['no-new-privileges'],
  healthCheck: {
    http: { port: 80, path: HEALTH_PATH },
    interval: '2s',
    startInterval: '250ms',
    startPeriod: '30s',
    retries: 5,
  },
});

/** Holds the floating address, at which its machine's proxy answers. A Caddy without a configuration opens only its admin socket. */
export const addressDocument = (image: string, address: string): TaskDocument => {
  const { mode: _mode, healthCheck: _check, ...proxy } = proxyDocument(image);
  const env = { XDG_CONFIG_HOME: '/tmp', XDG_DATA_HOME: '/tmp', CADDY_ADMIN: 'unix//tmp/admin.sock' };
  return { ...proxy, name: ADDRESS_TASK, address, command: ['caddy', 'run'], env, workdir: '/tmp' };
};

/** Holds the address without an image, which a cluster without domains may be unable to pull. */
const addressProcessDocument = (address: string): TaskDocument => ({
  name: ADDRESS_TASK,
  runtime: 'process',
  command: ['sleep', 'infinity'],
  address,
  priority: 1000,
  backup: 'off',
});

type View = Pick<ClusterView, 'state' | 'facts'>;

/** An existing task keeps its runtime, since replacing it would interrupt the clients. */
function holdsAddressAsProcess({ state, facts }: View): boolean {
  const task = taskNamed(state, ADDRESS_TASK);
  if (task?.spec.managed) return task.spec.runtime === 'process';
  const hasOnlyEngine = ({ runtimes }: NodeFacts): boolean =>
    runtimes.includes('docker') && !runtimes.includes('process');
  return !hasDomains(state) && ![...facts.values()].some(hasOnlyEngine);
}

/** Throws for an invalid document. The API checks the settings that go into one. */
export function managedSpec(document: TaskDocument): TaskSpec {
  const parsed = parseTaskDocument(document);
  if (!parsed.ok) throw new TaskOrgError('invalid_input', `${document.name} is not valid`, { details: parsed.issues });
  return { ...parsed.spec, managed: true };
}

function wantedDocuments(view: View): TaskDocument[] {
  const image = imageOf(view.state);
  const address = wantedAddress(view.state);
  const proxy = hasDomains(view.state) ? [proxyDocument(image)] : [];
  if (address === undefined) return proxy;
  return [...proxy, holdsAddressAsProcess(view) ? addressProcessDocument(address) : addressDocument(image, address)];
}

/** Without `spec`, removes the task. The spec travels in the command, since another release would build a different one. */
export const setManagedTask = defineCommand({
  name: 'domain.set-task',
  leaderOnly: true,
  schema: Closed({ name: TaskSpec.properties.name, spec: Type.Optional(TaskSpec), digest: Str(128) }),
  apply: (change, { name, spec, digest }) => {
    const { by, at } = change;
    const task = taskNamed(change.state, name);
    const taskId = task?.spec.managed ? task.id : undefined;
    if (spec === undefined) {
      managedSpecs.delete(change, name);
      return taskId ? taskRemove(change, { type: 'task.remove', by, at, taskId }) : OK;
    }
    const [nonce, expiresAt] = [`domain.${change.index}`, wallMs(at + 1)];
    const submission = { id: submissionId(spec, nonce, expiresAt), spec, nonce, expiresAt, from: by };
    const result = taskId
      ? taskUpdate(change, { type: 'task.update', by, at, taskId, spec })
      : taskSubmit(change, { type: 'task.submit', by, at, submission });
    if (result.ok) managedSpecs.put(change, name, digest);
    return result;
  },
});

function changes(view: View): { name: string; spec?: TaskSpec; digest: string }[] {
  const { state } = view;
  const wanted = wantedDocuments(view);
  const unwanted = [...managedSpecs.all(state).keys()].filter((name) => !wanted.some((one) => one.name === name));
  const outdated = wanted.flatMap((document) => {
    const { name } = document;
    const digest = digestOf(document);
    if (managedSpecs.get(state, name) === digest && taskNamed(state, name)?.spec.managed) return [];
    return { name, digest, spec: managedSpec(document) };
  });
  return [...unwanted.sort().map((name) => ({ name, digest: '' })), ...outdated];
}

export const managedTaskController: LeaderController = {
  name: 'domains',
  isActive: (state) => hasDomains(state) || wantedAddress(state) !== undefined || managedSpecs.all(state).size > 0,
  create: () => {
    let last = { digest: '', retryAt: monoMs(0) };
    return ({ state, facts, self, wall }, now) => {
      const bodies = changes({ state, facts });
      const digest = digestOf(bodies);
      if (bodies.length > 0 && digest === last.digest && now < last.retryAt) return { wakeAt: last.retryAt };
      last = { digest, retryAt: monoMs(now + RETRY_MS) };
      return { commands: bodies.map((body) => setManagedTask.create({ by: self, at: wall }, body)) };
    };
  },
};

/** Returns a replica for a temporary container, which is in no record. */
export function temporaryReplica(id: string, document: TaskDocument): DesiredReplica {
  const generation = { epoch: 0, g: 0 };
  return { taskId: id as TaskId, slot: 0, generation, specVersion: 1, spec: managedSpec(document), exclusive: false };
}
