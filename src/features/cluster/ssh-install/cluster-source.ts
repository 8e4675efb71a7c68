import type { ClusterSource } from '#features/network/sites/client.ts';

/** Reads a cluster through a host's own command line. */
export interface RemoteCli {
  /** Runs `task-org` there, and returns what it prints. */
  query(...args: string[]): Promise<string>;
  /** The output of `iptables-save`. Empty if that cannot run. */
  savedFirewall(): Promise<string>;
}

const INSPECTED_AT_ONCE = 50;

/** `member` answers for the cluster. `all`: by node id. */
export function sshSource(member: RemoteCli, all: ReadonlyMap<string, RemoteCli>): ClusterSource {
  const list = async <T>(...args: string[]): Promise<T[]> =>
    (await member.query(...args, '--format', 'json'))
      .split('\n')
      .flatMap((line) => (line === '' ? [] : [JSON.parse(line)]));
  return {
    network: async () => JSON.parse(await member.query('network', 'status', '--format', 'json')),
    nodes: () => list('node', 'ls'),
    tasks: () => list('ps', '--all'),
    inspect: async (ids) => {
      const found = [];
      for (let i = 0; i < ids.length; i += INSPECTED_AT_ONCE)
        found.push(...JSON.parse(await member.query('inspect', ...ids.slice(i, i + INSPECTED_AT_ONCE))));
      return found;
    },
    // The installation that is replaced may be of any release, also of one without this command.
    gitStacks: () => list<{ stack: string }>('git', 'ls').catch(() => []),
    firewalls: async () =>
      new Map(await Promise.all([...all].map(async ([id, one]) => [id, await one.savedFirewall()] as const))),
  };
}
