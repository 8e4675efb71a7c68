import type { ClusterState } from '#core/state/types.ts';
import type { TaskId } from '#model/ids.ts';
import { networksOf } from '#model/task-network.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { contains } from './addresses.ts';
import { configOf, machines } from './records.ts';

// A fixed address is another name for a task's VIP, which only the members of one network can use.

type Member = Pick<TaskSpec, 'networks'>;

export const fixedAddressesOf = ({ networks = [] }: Member): { network: string; address: string }[] =>
  networks.flatMap(({ name, address }) => (address === undefined ? [] : { network: name, address }));

/** Returns a function that lists the fixed addresses in a member's networks, with their owners. */
export function fixedAddressIndex<Owner extends { readonly spec: Member }>(owners: Iterable<Owner>) {
  const all = [...owners].flatMap((owner) => fixedAddressesOf(owner.spec).map((one) => ({ ...one, owner })));
  const byNetwork = Map.groupBy(all, ({ network }) => network);
  return (member: Member) => networksOf(member).flatMap(({ name, icc = true }) => (icc && byNetwork.get(name)) || []);
}

export const fixedAddressRefusal = (network: string, address: string, problem: string): string =>
  `networks: the fixed address ${address} in ${network} ${problem}`;

/** Why the task `id` cannot have this spec: an address would stand for two things. */
export function fixedAddressConflict(state: ClusterState, id: TaskId, spec: TaskSpec): string | undefined {
  if (fixedAddressesOf(spec).length === 0 && spec.address === undefined && networksOf(spec).length < 2)
    return undefined;
  const others = [...state.tasks.values()].filter((task) => task.id !== id);
  // Sorted, so that every peer words a refusal alike.
  const tasks = [{ spec }, ...others.sort((a, b) => (a.spec.name < b.spec.name ? -1 : 1))];
  const { range } = configOf(state);
  for (const { network, address } of fixedAddressesOf(spec)) {
    const refusal = (problem: string) => fixedAddressRefusal(network, address, `${problem}; choose another subnet`);
    if (range !== undefined && contains(range, address)) return refusal(`is in the cluster's range ${range}`);
    if ([...machines.all(state).values()].some((one) => one.address === address))
      return refusal('belongs to a machine');
    const holder = tasks.find((task) => task.spec.address === address);
    if (holder !== undefined) return refusal(`is the floating address of task ${holder.spec.name}`);
  }
  const holder = others.find((task) => fixedAddressesOf(task.spec).some(({ address }) => address === spec.address));
  if (holder !== undefined) return `address ${spec.address} is taken by task ${holder.spec.name}; choose another`;
  const seenBy = fixedAddressIndex(tasks);
  for (const member of tasks)
    for (const [first, ...rest] of Map.groupBy(seenBy(member.spec), ({ address }) => address).values()) {
      const second = rest.find(({ owner }) => owner !== first?.owner);
      if (first === undefined || second === undefined) continue;
      if (![member, first.owner, second.owner].some((task) => task.spec === spec)) continue;
      const [own, other] = second.owner.spec === spec ? [second, first] : [first, second];
      const problem =
        own.network === other.network
          ? `is taken by task ${other.owner.spec.name}; choose another`
          : `is also that of task ${other.owner.spec.name} in ${other.network}, and ${member.spec.name} is in both networks; give them different subnets`;
      return fixedAddressRefusal(own.network, own.address, problem);
    }
  return undefined;
}
