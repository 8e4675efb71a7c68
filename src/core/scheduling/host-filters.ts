import { allowAdvice, allowCommand, granteeFlags, granteeOf, missingGrants } from '#model/host-access.ts';
import { needsShare } from '#model/shares.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { Candidate, Filter, Machine, Prepared } from './types.ts';

// Scheduler filters for host resources: the machine must have the data, allow the access, and have the bound paths.

export const allowedOn = ({ hostAccess, grantedTo }: Candidate, spec: TaskSpec): string[] => [
  ...(hostAccess?.allow ?? []),
  ...(grantedTo?.(granteeOf(spec)) ?? []),
];
const notAllowed = (slot: Prepared, { candidate }: Machine): string[] =>
  missingGrants(slot.grants, allowedOn(candidate, slot.spec));
const sources = ({ spec }: Prepared): string[] => spec.binds?.map(({ source }) => source) ?? [];

function describeWanted({ spec: { binds = [] } }: Prepared): string {
  const names = binds.map(({ source, mountedFrom = source }) => mountedFrom);
  return `a path${binds.some(needsShare) ? ' or share' : ''} (${names.join(', ')} wanted)`;
}

function pathProblem(slot: Prepared, { candidate }: Machine): string | undefined {
  if (slot.request.pathProblems !== undefined) return slot.request.pathProblems.get(candidate.id);
  const absent = sources(slot).find((path) => !candidate.hostAccess?.paths.includes(path));
  return absent && `has no ${absent}; create it there`;
}

/** Pins a request to where the tasks that share its paths are. Reservations count, so this also holds within one batch. */
export function pinnedBeside(slot: Prepared, machines: readonly Machine[]): Prepared {
  const { beside } = slot.request;
  if (beside === undefined) return slot;
  const hosts = machines
    .map(({ candidate }) => candidate)
    .filter(({ replicasOf }) => beside.taskIds.some((id) => (replicasOf.get(id) ?? 0) > 0));
  if (hosts.length === 0) return slot;
  const pin = {
    nodes: hosts.map(({ id }) => id),
    data: `${beside.paths} on ${hosts.map(({ name }) => name).join(', ')}`,
  };
  return { ...slot, request: { ...slot.request, pin } };
}

export const HOST_FILTERS: readonly Filter[] = [
  {
    name: 'host pin',
    passes: (slot, { candidate }) => slot.request.pin?.nodes.includes(candidate.id) ?? true,
    reason: (slot) => `lacks its data, which is in ${slot.request.pin?.data}`,
    summary: (slot, one) => `${one ? 'lacks' : 'lack'} its data, which is in ${slot.request.pin?.data}`,
  },
  {
    name: 'tie',
    passes: ({ request: { tie } }, { candidate }) => tie === undefined || tie.node === candidate.id,
    reason: (slot) => `is not the machine that it stays on (${slot.request.tie?.why})`,
    summary: (slot, one) => `${one ? 'is' : 'are'} not the machine that it stays on (${slot.request.tie?.why})`,
  },
  {
    name: 'allow-list',
    passes: (slot, machine) => slot.grants.length === 0 || notAllowed(slot, machine).length === 0,
    reason: (slot, machine) => {
      const { name, hostAccess, grantedTo } = machine.candidate;
      const grantee = grantedTo && granteeOf(slot.spec);
      const missing = notAllowed(slot, machine);
      const command = allowCommand(missing, '--node', name, ...granteeFlags(grantee));
      return `does not allow it; ${hostAccess?.acceptsGrants ? `run: ${command}` : allowAdvice(missing, grantee)}`;
    },
    summary: (slot, one) => `${one ? 'does' : 'do'} not allow ${slot.grants.join(', ')}`,
  },
  {
    name: 'host path',
    passes: (slot, machine) => slot.spec.binds === undefined || pathProblem(slot, machine) === undefined,
    reason: (slot, machine) => pathProblem(slot, machine) ?? '',
    summary: (slot, one) => `${one ? 'lacks' : 'lack'} ${describeWanted(slot)}`,
  },
];
