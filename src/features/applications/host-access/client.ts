import type { ApiClient } from '#client/api-client.ts';
import { allowCommand, missingGrants, requiredGrants } from '#model/host-access.ts';
import { preferringView } from '#model/task-socket-view.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { AllowListView, AllowRequest, AllowResult } from './schemas.ts';

export { inspectPath, resolveLocalLinks } from './inspect.ts';

export interface AllowNeeds {
  /** All allow-list entries that the tasks need. */
  readonly entries: readonly string[];
  /** The entries that are missing on some machine that has not opted out. */
  readonly missing: readonly string[];
  /** The machines that lack at least one entry. */
  readonly machines: readonly {
    readonly name: string;
    readonly optedOut: boolean;
    readonly missing: readonly string[];
  }[];
}

export const readAllowLists = async (client: ApiClient): Promise<AllowListView[]> =>
  (await client.get<{ items: AllowListView[] }>('/v1/allow')).items;

/** What the tasks of one stack need of the allow-lists, and which machines lack it. */
export async function allowNeeds(
  client: ApiClient,
  tasks: readonly { readonly spec: TaskSpec }[],
): Promise<AllowNeeds> {
  const stack = tasks[0]?.spec.stack;
  const lists = (await readAllowLists(client)).flatMap(({ name, isWitness, optedOut, entries }) => {
    const held = entries.filter((one) => !one.isIgnored && !one.isForPeer && one.task === undefined);
    const forStack = (wanted?: string) => held.flatMap((one) => (one.stack === wanted ? one.entry : []));
    return isWitness ? [] : { name, optedOut, common: forStack(), allow: [...forStack(), ...forStack(stack)] };
  });
  // The peer chooses between the real socket and the socket view by the same rule.
  const hasRealSocket = lists.some(({ common }) => common.includes('engine-socket'));
  const entries = [
    ...new Set(tasks.flatMap(({ spec }) => requiredGrants(hasRealSocket ? spec : preferringView(spec)))),
  ];
  const machines = lists
    .map(({ name, optedOut, allow }) => ({ name, optedOut, missing: missingGrants(entries, allow) }))
    .filter(({ missing }) => missing.length > 0);
  const missing = entries.filter((entry) => machines.some((one) => !one.optedOut && one.missing.includes(entry)));
  return { entries, missing, machines };
}

/** Describes the missing entries for a plan. Returns no lines if no machine lacks anything. */
export const describeNeeds = ({ missing, machines }: AllowNeeds, stack: string): string[] => [
  ...machines.map((one) =>
    one.optedOut
      ? `${one.name} has opted out; to allow the project there, run on that machine: ${allowCommand(one.missing, '--stack', stack)}`
      : `${one.name} does not allow ${one.missing.join(', ')}`,
  ),
  ...(missing.length > 0
    ? [`To allow that, run as an admin: ${allowCommand(missing, '--all', '--stack', stack)}`]
    : []),
];

/** Resolves once placement uses the change, and the live machines have examined the changed paths. */
export async function changeAllowLists(
  client: ApiClient,
  action: 'add' | 'remove',
  request: AllowRequest,
): Promise<AllowResult> {
  const path = action === 'add' ? '/v1/allow' : '/v1/allow/remove';
  return await client.json<AllowResult>('POST', path, request);
}

/** Grants the entries to a stack, on the peer's machine or on all that have not opted out. Returns warnings. */
export async function allowStack(
  client: ApiClient,
  stack: string,
  entries: readonly string[],
  where: 'here' | 'everywhere',
): Promise<string[]> {
  if (entries.length === 0) return [];
  const request = { entries: [...entries], stack, all: where === 'everywhere' };
  return (await changeAllowLists(client, 'add', request)).warnings;
}

export { isNetwork, mayHang, mayHangAt, mountOf } from './mount-table.ts';
