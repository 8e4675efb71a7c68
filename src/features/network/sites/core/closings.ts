import { isLoopback } from '#model/endpoint.ts';
import { parseIp } from '#model/ip-address.ts';
import { CHAIN_LABEL } from '#model/chain-label.ts';
import { shortList } from '#model/short-list.ts';
import { publishOnLine } from '#model/task-sites.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { isOutwardPort } from '#features/network/service-network/core.ts';
import { hasOnlyPrivateAddresses, hostOf, isInSubnet, likeliestOrigin } from './addresses.ts';

// Predicts what the upgrade to sites closes, from the answers of a release that has no sites. Those have no netmask, so a machine
// is named unless it is evidently on the same LAN.

export interface EarlierCluster {
  /** `address`: a multiaddr. */
  readonly nodes: readonly { readonly name: string; readonly role: string; readonly address: string }[];
  readonly machines: readonly {
    readonly name: string;
    readonly address: string | null;
    readonly tunnels?: readonly { readonly to: string; readonly endpoint: string | null }[];
  }[];
  readonly tasks: readonly EarlierTask[];
  readonly gitStacks: readonly string[];
  /** The machines that are known to have rules in DOCKER-USER. */
  readonly filtering: readonly string[];
}

export interface EarlierTask {
  readonly spec: TaskSpec;
  readonly acceptedAt: number;
  readonly slots: readonly { readonly node: string | null }[];
  readonly decisions: readonly { readonly what: string; readonly reason: string }[];
}

function isEvidentlyNear({ nodes, machines }: EarlierCluster, a: string, b: string): boolean {
  const machine = (name: string) => machines.find((one) => one.name === name);
  const [own = '', other = ''] = [a, b].map(
    (name) => machine(name)?.address ?? hostOf(nodes.find((one) => one.name === name)?.address ?? ''),
  );
  if (isLoopback(own) && isLoopback(other)) return true;
  const isStraight = (from: string, to: string, address: string): boolean =>
    machine(from)?.tunnels?.every((one) => one.to !== to || one.endpoint === address) ?? true;
  return (
    parseIp(own)?.range() !== 'carrierGradeNat' &&
    isInSubnet(`${own}/${own.includes(':') ? 64 : 24}`, other) &&
    isStraight(a, b, other) &&
    isStraight(b, a, own)
  );
}

/** As `firstOrigin` will decide. A long history has lost the decision that names the machine. */
function originOf({ nodes, tasks, gitStacks }: EarlierCluster, task: EarlierTask): string | undefined {
  const { stack } = task.spec;
  const [first] = (stack === undefined ? [task] : tasks.filter(({ spec }) => spec.stack === stack))
    .toSorted((a, b) => a.acceptedAt - b.acceptedAt)
    .flatMap(({ decisions }) => decisions.filter(({ what }) => what === 'accepted'));
  if (first === undefined) return undefined;
  const members = nodes.map(({ name, role, address }) => ({
    name,
    role,
    isPrivate: hasOnlyPrivateAddresses([address]),
  }));
  const submitter = members.find(({ name }) => first.reason.endsWith(` ${name}`));
  if (submitter !== undefined && !gitStacks.includes(stack ?? '')) return submitter.name;
  return likeliestOrigin(
    members.filter(({ role }) => role !== 'witness'),
    submitter,
  )?.name;
}

/** What answers on a machine now: ingress ports and domains on all, and the rest where a replica runs. */
function openOn({ spec, slots }: EarlierTask, machine: string, withDomains: boolean): string[] {
  const runsThere = slots.some(({ node }) => node === machine);
  return [
    ...spec.ports
      .filter((port) => isOutwardPort(port) && (runsThere || port.mode === 'ingress'))
      .map(({ host, container, protocol }) => `${host || container}/${protocol}`),
    ...(runsThere && spec.address !== undefined ? [spec.address] : []),
    ...(withDomains ? (spec.domains ?? []) : []).map(({ name }) => name),
  ];
}

/** One line for each task and cause. */
export function closings(cluster: EarlierCluster): string[] {
  const names = cluster.nodes.flatMap(({ name, role }) => (role === 'witness' ? [] : name)).sort();
  return cluster.tasks.flatMap((task) => {
    const { spec } = task;
    if (spec.managed || spec.labels[CHAIN_LABEL] !== undefined) return [];
    const line = (machines: readonly string[], withDomains: boolean, why: string): string[] => {
      const affected = machines.filter((name) => openOn(task, name, withDomains).length > 0);
      const what = [...new Set(affected.flatMap((name) => openOn(task, name, withDomains)))].join(', ');
      if (affected.length === 0) return [];
      return [
        `${spec.name}: ${what} will close on ${shortList(affected, 8)}, ${why}. To keep that open: ${publishOnLine(spec, affected)}`,
      ];
    };
    const origin = originOf(cluster, task);
    const isFar = (from: string) => (name: string) => name !== from && !isEvidentlyNear(cluster, from, name);
    if (origin === undefined)
      return line(
        names.filter((name) => names.some(isFar(name))),
        true,
        'unless on the LAN where it was first deployed',
      );
    const near = names.filter((name) => name !== origin && !isFar(origin)(name));
    const isFiltered = spec.runtime === 'docker' && cluster.filtering.includes(origin);
    return [
      ...line(names.filter(isFar(origin)), true, `unless on the LAN of ${origin}`),
      ...line(isFiltered ? near : [], false, `unless DOCKER-USER has the same rules there as on ${origin}`),
    ];
  });
}
