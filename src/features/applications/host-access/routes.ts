import type { FastifyRequest } from 'fastify';
import {
  ALL_MACHINES,
  granteeId,
  granteeWithId,
  grantsIndex,
  grantsOf,
  hostAccessOf,
  OWN_GRANTS_VERSION,
  ownGrants,
} from '#core/state/host-grants.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { pollUntil } from '#driver/retry.ts';
import { TaskOrgError } from '#model/errors.ts';
import {
  allowAdvice,
  allowCommand,
  type Grantee,
  granteeFlags,
  HOST_ACCESS_LIMITS,
  missingGrants,
  parseGrant,
} from '#model/host-access.ts';
import type { NodeId } from '#model/ids.ts';
import type { PeerRecord } from '#model/records.ts';
import { type ApiContext, commitAndApply, expectOk, expectVersion, metaOf } from '#services/api/context.ts';
import { type Routes, route } from '#services/api/openapi.ts';
import { itemsOf } from '#services/api/schemas.ts';
import { findNode, nodeName } from '#services/api/views.ts';
import type { AllowList } from '#features/context.ts';
import { changeGrants, changeOwnGrants } from './core.ts';
import { AllowListView, AllowRequest, AllowResult } from './schemas.ts';

/** How long an answer waits for the machines to look at the paths. */
const CONFIRM = { everyMs: 50, timeoutMs: 15_000 };

/** Whether a request came through this machine's API socket. */
export type IsLocalRequest = (request: FastifyRequest) => boolean;

export function allowRoutes(app: Routes, api: ApiContext, own: AllowList, isLocal: IsLocalRequest): void {
  app.get('/allow', route('viewer', 'The allow-list of each machine', itemsOf(AllowListView)), () => ({
    items: machinesOf(api).map((machine) => viewOf(api, machine)),
  }));
  app.post('/allow', route('admin', 'Add entries to allow-lists', AllowResult, { body: AllowRequest }), (request) =>
    change(api, own, 'add', request.body, isLocal(request)),
  );
  app.post(
    '/allow/remove',
    route('admin', 'Remove entries that were added to allow-lists', AllowResult, { body: AllowRequest }),
    (request) => change(api, own, 'remove', request.body, isLocal(request)),
  );
}

const machinesOf = ({ driver: { peer } }: ApiContext): PeerRecord[] =>
  [...peer.state().peers.values()].sort((a, b) => (a.name < b.name ? -1 : 1));
const reportOf = ({ driver: { peer } }: ApiContext, id: NodeId) => peer.facts().get(id)?.resources.hostAccess;
const hasOptedOut = (api: ApiContext, id: NodeId): boolean => reportOf(api, id)?.acceptsGrants === false;

const fieldOf = (grantee: Grantee | undefined): Pick<AllowRequest, 'stack' | 'task'> =>
  grantee === undefined ? {} : { [grantee.kind]: grantee.name };

function granteeNamed({ stack, task }: AllowRequest): Grantee | undefined {
  if (stack !== undefined && task !== undefined)
    throw new TaskOrgError('invalid_input', 'stack cannot be combined with task');
  if (stack !== undefined) return { kind: 'stack', name: stack };
  return task === undefined ? undefined : { kind: 'task', name: task };
}

function storedEntries({ driver: { peer } }: ApiContext, node: NodeId | null, grantee: Grantee | undefined): string[] {
  if (grantee === undefined) return grantsOf(peer.state(), node ?? ALL_MACHINES).map(({ entry }) => entry);
  const scopes = ownGrants.get(peer.state(), granteeId(grantee))?.scopes ?? [];
  return scopes.flatMap((scope) => (scope.node === node ? scope.entries : []));
}

function viewOf(api: ApiContext, { nodeId, name, witness }: PeerRecord): AllowListView {
  const { peer } = api.driver;
  const optedOut = hasOptedOut(api, nodeId);
  const granted = (scope: string, source: 'machine' | 'all') =>
    grantsOf(peer.state(), scope).map(({ isLocal, ...grant }) => ({
      ...grant,
      source,
      isIgnored: optedOut && !isLocal,
    }));
  const own = [...ownGrants.all(peer.state())]
    .sort(([a], [b]) => (a < b ? -1 : 1))
    .flatMap(([id, { scopes }]) =>
      scopes
        .filter(({ node }) => node === null || node === nodeId)
        .flatMap(({ node, isLocal, entries }) => {
          const source = node === null ? ('all' as const) : ('machine' as const);
          const common = { source, isIgnored: optedOut && !isLocal, ...fieldOf(granteeWithId(id)) };
          return entries.map((entry) => ({ entry, ...common }));
        }),
    );
  const configured = reportOf(api, nodeId)?.allow ?? [];
  const entries = [
    ...configured.map((entry) => ({ entry, source: 'configuration' as const, isIgnored: false })),
    ...granted(nodeId, 'machine'),
    ...granted(ALL_MACHINES, 'all'),
    ...own,
  ];
  return { name, isWitness: witness, optedOut, hasReported: peer.facts().has(nodeId), entries };
}

async function change(
  api: ApiContext,
  own: AllowList,
  action: 'add' | 'remove',
  request: AllowRequest,
  isLocalRequest: boolean,
): Promise<AllowResult> {
  const { peer } = api.driver;
  const entries = [...new Set(request.entries.map(parseGrant))];
  if (request.all && request.node !== undefined)
    throw new TaskOrgError('invalid_input', 'all cannot be combined with node');
  if (Buffer.byteLength(JSON.stringify(entries)) > HOST_ACCESS_LIMITS.grantBytes)
    throw new TaskOrgError('too_large', `the entries exceed ${HOST_ACCESS_LIMITS.grantBytes / 1024} KiB`, {
      hint: 'allow their parent directory instead',
    });
  const grantee = granteeNamed(request);
  expectOk(await api.driver.readCurrent(), 'allow');
  const stack = grantee?.kind === 'task' ? taskNamed(peer.state(), grantee.name)?.spec.stack : undefined;
  if (stack !== undefined && action === 'add')
    throw new TaskOrgError('invalid_input', `${grantee?.name} belongs to a stack`, { hint: `use --stack ${stack}` });
  if (grantee !== undefined) {
    const forEveryTask = allowCommand(
      entries,
      ...(request.all ? ['--all'] : request.node ? ['--node', request.node] : []),
    );
    expectVersion(
      api,
      OWN_GRANTS_VERSION,
      `a grant for one ${grantee.kind}`,
      `until then, allow it for every task: ${forEveryTask}`,
    );
  }
  const node = request.all ? null : findNode(peer, request.node ?? api.self);
  const name = node === null ? undefined : nodeName(peer, node);
  const isLocal = isLocalRequest && node === api.self;
  if (node !== null && !isLocal && (node === api.self ? !own.acceptsGrants() : hasOptedOut(api, node)))
    throw new TaskOrgError('refused', `${name} has opted out with allowFromCluster: false`, {
      hint: `run on that machine: ${allowCommand(entries, ...(action === 'remove' ? ['rm'] : []), ...granteeFlags(grantee))}`,
    });
  const stored = storedEntries(api, node, grantee);
  const absent = entries.filter((entry) => !stored.includes(entry));
  if (action === 'remove' && absent.length > 0)
    throw new TaskOrgError('not_found', `${absent.join(', ')} was not granted for ${name ?? 'all machines'}`, {
      hint: "task-org allow ls shows each entry's source; remove one for all machines with --all, a stack's with --stack, and a configured one in that machine's configuration",
    });
  const body = { action, node, entries, isLocal };
  const command = grantee
    ? changeOwnGrants.create(metaOf(api), { ...body, grantee })
    : changeGrants.create(metaOf(api), body);
  await commitAndApply(api, 'allow', command);
  const machines = machinesOf(api).filter(({ nodeId, witness }) => (node === null ? !witness : nodeId === node));
  const warnings = await confirm(api, machines, action, entries, grantee);
  return { entries, ...(name && { node: name }), ...fieldOf(grantee), warnings };
}

/** Waits until the live machines have applied the change. Returns a warning for each machine where the change has no effect yet. */
async function confirm(
  api: ApiContext,
  machines: readonly PeerRecord[],
  action: 'add' | 'remove',
  entries: readonly string[],
  grantee: Grantee | undefined,
): Promise<string[]> {
  const { peer } = api.driver;
  const isPending = (id: NodeId): boolean => (reportOf(api, id)?.grantsIndex ?? 0) < grantsIndex(peer.state(), id);
  const isAwaited = ({ nodeId }: PeerRecord): boolean =>
    (nodeId === api.self || peer.members().get(nodeId)?.status === 'alive') && isPending(nodeId);
  await pollUntil(() => !machines.some(isAwaited), { ...CONFIRM, clock: api.clock });
  return machines.flatMap(({ nodeId, name }) => {
    const missing = missingGrants(entries, hostAccessOf(peer.state(), peer.facts().get(nodeId), grantee)?.allow);
    const kept = entries.filter((entry) => !missing.includes(entry));
    if (action === 'remove' && kept.length > 0)
      return `${name} still allows ${kept.join(', ')} through another entry; see task-org allow ls`;
    if (action === 'add' && missing.length > 0 && hasOptedOut(api, nodeId))
      return `${name} has opted out; to allow it there, ${allowAdvice(missing, grantee)}`;
    return isPending(nodeId) ? `${name} has not confirmed the change, and applies it once it is back in contact` : [];
  });
}
