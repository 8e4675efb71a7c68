import { tryProgram } from '#adapters/process/run-program.ts';
import type { ApiClient } from '#client/api-client.ts';
import { ignoreNotFound } from '#model/errors.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { NodeView, TaskDetail, TaskView } from '#services/api/schemas.ts';
import { confirm } from '#terminal/confirm.ts';
import { note } from '#terminal/output.ts';
import { parseSavedRules } from '#features/network/service-network/core.ts';
import { closings, type EarlierCluster } from './core/closings.ts';
import { closingRules, firewallOf } from './core/firewall.ts';

const SAVE_TIMEOUT_MS = 20_000;

/** Empty without root. */
const saveRules = async (): Promise<string> =>
  (await tryProgram(['iptables-save'], { timeoutMs: SAVE_TIMEOUT_MS })).stdout;

/** The administrator's rules in this machine's DOCKER-USER, if they can keep a client out. */
export const localClosingRules = async (): Promise<string[]> => closingRules(parseSavedRules(await saveRules()));

/** What a cluster says about itself, over its API or over SSH. */
export interface ClusterSource {
  network(): Promise<{
    readonly machines: readonly (EarlierCluster['machines'][number] & { readonly site?: string })[];
  }>;
  nodes(): Promise<readonly NodeView[]>;
  tasks(): Promise<readonly TaskView[]>;
  inspect(ids: readonly string[]): Promise<readonly TaskDetail[]>;
  gitStacks(): Promise<readonly { readonly stack: string }[]>;
  /** By node id, the output of `iptables-save`, as far as it can be read. */
  firewalls(): Promise<ReadonlyMap<string, string>>;
}

export function apiSource(client: ApiClient): ClusterSource {
  const items = async <T>(path: string): Promise<T[]> =>
    (await client.get<{ items: T[] }>(path).catch(ignoreNotFound))?.items ?? [];
  return {
    network: () => client.get('/v1/network'),
    nodes: () => items('/v1/nodes'),
    tasks: () => items('/v1/tasks?all=true'),
    inspect: async (ids) => {
      const found = [];
      for (const id of ids) found.push(await client.get<TaskDetail>(`/v1/tasks/${id}`).catch(ignoreNotFound));
      return found.filter((one) => one !== undefined);
    },
    gitStacks: () => items('/v1/git'),
    firewalls: async () => {
      if (!client.isLocal) return new Map();
      const { self } = await client.get<{ self: string }>('/v1/cluster');
      return new Map([[self, await saveRules()]]);
    },
  };
}

/** Empty for a cluster that has sites already. */
export async function closingsOf(source: ClusterSource): Promise<string[]> {
  const { machines } = await source.network();
  if (machines.length < 2 || machines.some(({ site }) => site !== undefined)) return [];
  const [nodes, listed, linked, firewalls] = await Promise.all([
    source.nodes(),
    source.tasks(),
    source.gitStacks(),
    source.firewalls(),
  ]);
  const details = await source.inspect(listed.filter(({ job }) => job === '').map(({ id }) => id));
  return closings({
    nodes,
    machines,
    tasks: details.map((task) => ({ ...task, spec: task.spec as TaskSpec })),
    gitStacks: linked.map(({ stack }) => stack),
    filtering: nodes.flatMap(({ id, name }) => (firewallOf(parseSavedRules(firewalls.get(id) ?? ''), []) ? name : [])),
  });
}

/** Before an upgrade to sites. Throws `refused` if a port would close and nobody agrees. */
export async function confirmClosings(source: ClusterSource, yes: boolean | undefined): Promise<void> {
  const lines = await closingsOf(source);
  if (lines.length === 0) return;
  note('After this upgrade, a port or domain answers only on the LAN where it was deployed:');
  for (const line of lines) note(`  ${line}`);
  note('The present release refuses publishOn, so deploy it right after the upgrade. That restarts nothing.');
  await confirm('Upgrade, and close these?', yes);
}
