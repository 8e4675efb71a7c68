import { adoptions } from '#core/state/adoptions.ts';
import { importRecord } from '#core/state/catalog.ts';
import { splitKey } from '#core/state/keys.ts';
import { jobOf } from '#core/state/preemption.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { dataSetOf } from '#model/backups.ts';
import { CHAIN_LABEL } from '#model/chain-label.ts';
import type { Command } from '#model/commands.ts';
import type { NodeId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { networkMode } from '#model/task-network.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { stacks } from '#features/applications/compose/model.ts';
import { links as gitLinks, repositories } from '#features/applications/git/model.ts';
import { instances } from '#features/compute/strategies/core.ts';
import { machineSites, type Origin, originKey, origins } from '#features/network/service-network/core.ts';
import { hasOnlyPrivateAddresses, likeliestOrigin } from './addresses.ts';
import { reportSite, sortedEntries } from './links.ts';

// Records where each stack, task and git repository was deployed, and keeps that while machines come and go.

const linksOf = (state: ClusterState, node: NodeId): number[] => [
  ...new Set(machineSites.get(state, node)?.links.map(({ id }) => id)),
];

function originAt(state: ClusterState, node: NodeId | undefined): Origin | undefined {
  const peer = node && state.peers.get(node);
  if (peer === undefined) return undefined;
  const { nodeId, name, addresses } = peer;
  return { node: nodeId, name, isPrivate: hasOnlyPrivateAddresses(addresses), links: linksOf(state, nodeId) };
}

const memberOrigins = (state: ClusterState): Origin[] =>
  [...state.peers.values()].flatMap(({ nodeId, witness }) => (!witness && originAt(state, nodeId)) || []);

const guess = (state: ClusterState, submitter?: NodeId): Origin | undefined =>
  likeliestOrigin(memberOrigins(state), originAt(state, submitter));

/** Whether clients outside the cluster may reach it. */
export const opensPorts = (spec: TaskSpec): boolean =>
  spec.ports.length > 0 ||
  spec.domains !== undefined ||
  spec.address !== undefined ||
  (spec.runtime === 'docker' && networkMode(spec) === 'host');

/** A stack has an origin before it has a port. What the master starts for a job, a chain or a strategy has none. */
export const needsOrigin = (state: ClusterState, spec: TaskSpec): boolean =>
  (spec.stack === undefined ? opensPorts(spec) : instances.get(state, spec.stack) === undefined) &&
  !spec.managed &&
  spec.labels[CHAIN_LABEL] === undefined;

/** The origin that a task gets if it is the first of its stack, and `submitter` has taken it in. */
export function firstOrigin(state: ClusterState, { stack = '' }: TaskSpec, submitter: NodeId): Origin | undefined {
  const adopter = originAt(state, adoptions.get(state, stack)?.node);
  const repository = gitLinks.get(state, stack)?.repository;
  if (adopter !== undefined || repository === undefined) return adopter ?? originAt(state, submitter) ?? guess(state);
  // The master submits these, wherever it is.
  const { inheritedAt: _index, isAwaited: _flag, ...added } = origins.get(state, `git:${repository}`) ?? {};
  return 'node' in added ? added : guess(state, submitter);
}

function recordTasks(change: Change, tasks: readonly TaskRecord[], isInherited = false): void {
  const { state, index } = change;
  for (const { id, spec, submittedBy } of tasks.toSorted(
    (a, b) => a.acceptedIndex - b.acceptedIndex || (a.id < b.id ? -1 : 1),
  )) {
    const key = originKey(spec);
    const { isAwaited, ...before } = origins.get(state, key) ?? {};
    if ('node' in before && isAwaited) origins.put(change, key, before);
    if ('node' in before || !needsOrigin(state, spec) || (spec.stack === undefined && jobOf(state, id))) continue;
    const origin = firstOrigin(state, spec, submittedBy);
    if (origin !== undefined) origins.put(change, key, { ...origin, ...(isInherited && { inheritedAt: index }) });
  }
}

/** What an earlier release deployed. The stacks of a repository are the only sign of where that was added. */
function inherit(change: Change): void {
  const { state } = change;
  recordTasks(change, [...state.tasks.values()], true);
  for (const [name] of sortedEntries(repositories.all(state))) {
    const [stack] = sortedEntries(gitLinks.all(state)).find(([, { repository }]) => repository === name) ?? [];
    const origin = origins.get(state, `git:${name}`) ?? origins.get(state, `stack:${stack}`) ?? guess(state);
    if (origin !== undefined) origins.put(change, `git:${name}`, origin);
  }
}

const isKnown = (state: ClusterState, node: NodeId): boolean =>
  state.peers.has(node) || machineSites.get(state, node) !== undefined;

/** Of another cluster: a machine of the same name stands for its machine, or else the one that restores, unless that is more exposed. */
function restored(state: ClusterState, origin: Origin, by: NodeId): Origin {
  const { inheritedAt: _index, ...exported } = origin;
  const fits = (one: Origin | undefined) => (one?.isPrivate || !origin.isPrivate ? one : undefined);
  const here = originAt(state, state.peerNames.get(origin.name)) ?? fits(originAt(state, by)) ?? fits(guess(state));
  return { ...exported, links: [], ...here, isAwaited: true };
}

/** Follows a machine that is removed, or whose LANs no machine is on any more. */
function refreshed(state: ClusterState, origin: Origin, held: ReadonlySet<number>): Origin {
  const { node, links } = origin;
  if (state.peers.has(node)) {
    const own = linksOf(state, node);
    return own.length === 0 || links.some((id) => held.has(id)) ? origin : { ...origin, links: own };
  }
  const rules = machineSites.get(state, node)?.firewall?.digest;
  const isHeir = (one: Origin): boolean =>
    links.length === 0
      ? one.name === origin.name
      : one.links.some((id) => links.includes(id)) &&
        (rules === undefined || rules === machineSites.get(state, one.node)?.firewall?.digest);
  const heir =
    likeliestOrigin(memberOrigins(state).filter(isHeir), undefined) ??
    (links.length === 0 && origin.inheritedAt !== undefined ? guess(state) : undefined);
  return heir === undefined ? origin : { ...origin, ...heir, ...(links.length > 0 && { links }) };
}

function refresh(change: Change): void {
  const { state } = change;
  const held = new Set([...state.peers.keys()].flatMap((node) => linksOf(state, node)));
  for (const [key, origin] of sortedEntries(origins.all(state))) {
    const next = refreshed(state, origin, held);
    if (next !== origin) origins.put(change, key, next);
  }
  const named = new Set<string>(Array.from(origins.all(state).values(), ({ node }) => node));
  for (const [node] of sortedEntries(machineSites.all(state)))
    if (!state.peers.has(node as NodeId) && !named.has(node)) machineSites.delete(change, node);
}

/** An origin lasts as long as the data, so that `down` and `up` through another machine do not open a database there. */
function dropUnused(change: Change): void {
  const { state } = change;
  const isUsed = (kind: string, name: string): boolean => {
    if (kind === 'git') return repositories.get(state, name) !== undefined;
    if (kind === 'task') return state.taskNames.has(name) || state.dataSets.has(dataSetOf(name, 0));
    return stacks.get(state, name) !== undefined || state.tasks.values().some(({ spec }) => spec.stack === name);
  };
  const unused = [...origins.all(state)].filter(([key, { isAwaited }]) => {
    const [kind = '', name = ''] = key.split(':');
    return !isAwaited && !isUsed(kind, name);
  });
  for (const key of unused.map(([one]) => one).sort()) origins.delete(change, key);
}

const OWNERS: ReadonlySet<string> = new Set(['task', 'data', stacks.prefix, repositories.prefix]);

/** Without any report, as among peers on loopback, there is one site and nothing to record. */
export function keepOrigins(change: Change, command: Command): void {
  const { state, by } = change;
  const sites = machineSites.all(state);
  const [isReport, isImport] = [reportSite, importRecord].map(
    ({ name }) => command.type === 'feature' && command.name === name,
  );
  let hasRemoval = false;
  for (const [key, value] of [...change.puts]) {
    const { prefix, id } = splitKey(key);
    hasRemoval ||= value === null && OWNERS.has(prefix);
    const origin = isImport && prefix === origins.prefix ? origins.get(state, id) : undefined;
    if (origin !== undefined && !isKnown(state, origin.node)) origins.put(change, id, restored(state, origin, by));
    if (origin !== undefined) refresh(change);
    if (value === null || sites.size === 0) continue;
    if (prefix === repositories.prefix) recordRepository(change, id);
    const adoption = prefix === adoptions.prefix ? adoptions.get(state, id) : undefined;
    const adopter = adoption?.phase === 'copying' ? originAt(state, adoption.node) : undefined;
    if (adopter !== undefined) origins.put(change, `stack:${id}`, adopter);
  }
  if (isReport && sites.size === 1) inherit(change);
  if (sites.size > 0)
    recordTasks(
      change,
      [...change.tasks].flatMap((id) => state.tasks.get(id) ?? []),
    );
  if (hasRemoval) dropUnused(change);
  if (isReport || change.peersChanged) refresh(change);
}

function recordRepository(change: Change, name: string): void {
  const { isAwaited: _flag, ...before } = origins.get(change.state, `git:${name}`) ?? {};
  const origin = 'node' in before ? before : originAt(change.state, change.by);
  if (origin !== undefined) origins.put(change, `git:${name}`, origin);
}
