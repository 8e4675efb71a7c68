import type { Command } from 'commander';
import { rotateKeysCommand } from '#features/cluster/key-rotation/cli.ts';
import { type NetworkStatus, printNetworkSummary } from '#features/network/service-network/client.ts';
import { powerCommands } from '#features/cluster/reboots/cli.ts';
import { provisionCommands } from '#features/cluster/ssh-install/cli.ts';
import { tieBreakerCommands } from '#features/cluster/tie-breaker/cli.ts';
import type { ClusterView } from '#services/api/schemas.ts';
import { clientAction, examples, formatOption, wideOption } from '#terminal/command.ts';
import { print, printTable } from '#terminal/output.ts';
import { configureCommand } from './configure.ts';
import { groupsText, quorumText, voterNotes } from '#services/api/quorum-text.ts';
import { rebalanceCommand } from './rebalance.ts';
import { recoveryCommands } from './recover.ts';

export function clusterCommands(program: Command, restoreCommand: (cluster: Command) => void): void {
  const cluster = program.command('cluster').description('manage the cluster');
  provisionCommands(cluster);
  powerCommands(cluster);
  recoveryCommands(cluster);
  restoreCommand(cluster);
  rebalanceCommand(cluster);
  configureCommand(cluster);
  rotateKeysCommand(cluster);
  tieBreakerCommands(cluster);
  const command = wideOption(cluster.command('status'))
    .description('show the master, term, quorum and connectivity between peers')
    .addOption(formatOption('table, or json'));
  command.addHelpText('after', examples('task-org cluster status', 'task-org cluster status --format json'));
  clientAction(command, async (client, options: { format?: string }) => {
    const c = await client.get<ClusterView>('/v1/cluster');
    if (!c.quorum.ok || c.conflicts.length > 0 || c.unaccounted.length > 0) process.exitCode = 1;
    if (options.format === 'json') return print(JSON.stringify(c));
    const alive = c.peers.filter((p) => p.status === 'alive').length;
    print(`cluster   ${c.clusterId}${c.name ? ` (${c.name})` : ''}, epoch ${c.epoch}`);
    print(`master    ${c.masterName ?? 'none known here'}, term ${c.term}`);
    print(`quorum    ${quorumText(c)}`);
    for (const line of voterNotes(c)) print(`voters    ${line}`);
    for (const { name, separates, majority } of c.soleRelays ?? [])
      print(
        `relay     only ${name} connects the others: its loss would separate ${groupsText(separates)}${majority ? '' : ', and no side would have a majority'}`,
      );
    printVersion(c);
    if (c.defaultReplication) print(`default   replication ${c.defaultReplication}`);
    printNetworkSummary(await client.get<NetworkStatus>('/v1/network'));
    if (c.side && !c.quorum.ok)
      print(
        `side      no master with a majority for ${(c.side.sinceMs / 1000).toFixed(0)} s; ${
          c.side.caretaker === null
            ? 'this side is choosing a caretaker'
            : `${c.side.caretaker} is caretaker: it revives available tasks, exclusive ones wait for a majority`
        }`,
      );
    for (const other of c.conflicts)
      print(
        `conflict  ${other.peer} is of epoch ${other.epoch} (${other.epochId}), this peer of ${c.epoch} (${c.epochId}): on those to be given up, task-org cluster rejoin --epoch ID`,
      );
    if (c.unaccounted.length > 0)
      print(
        `recovered exclusive tasks wait: ${c.unaccounted.join(', ')} may still run them; name the dead with task-org cluster recover --force --dead NODE`,
      );
    for (const m of c.misconduct)
      print(
        `throttled ${m.peer} ${m.what}: ${m.dropped} dropped${m.heldOffMs > 0 ? `, kept away for ${Math.ceil(m.heldOffMs / 1000)} s more` : ''}; if it continues: task-org node rm --force ${m.peer}`,
      );
    print(
      `records   applied ${c.applied} of ${c.commit} committed; ${c.pendingSubmissions} submissions wait for a master`,
    );
    print(
      `peers     ${alive} of ${c.peers.length} alive as seen here; oldest fact ${(c.oldestFactMs / 1000).toFixed(1)} s`,
    );
    print('');
    printTable(
      [
        { title: 'PEER', value: (p: ClusterView['peers'][number]) => p.name },
        { title: 'STATUS', value: (p) => p.status },
        {
          title: 'SEEN ALIVE BY',
          width: Infinity,
          value: (p) => seenBy(p, c.peers),
        },
      ],
      c.peers,
    );
  });
}

function printVersion({ version, rejected }: ClusterView): void {
  const waiting = `; rises to ${version.supported} once these are upgraded and online: ${version.waitingFor.join(', ')}`;
  print(`version   ${version.current}${version.waitingFor.length > 0 ? waiting : ''}`);
  for (const one of rejected) print(`rejected  ${one.peer} at ${one.address}: ${one.reason}`);
}

/** `4 of 4`, `3 of 4: not by node2`, `1 of 4: node3`: the shorter list. */
export function seenBy(peer: ClusterView['peers'][number], all: ClusterView['peers']): string {
  const others = all.filter((one) => one.id !== peer.id).map((one) => one.name);
  const blind = others.filter((name) => !peer.seenBy.includes(name));
  const count = `${peer.seenBy.length} of ${others.length}`;
  if (blind.length === 0 || peer.seenBy.length === 0) return count;
  return blind.length < peer.seenBy.length
    ? `${count}: not by ${blind.join(', ')}`
    : `${count}: ${peer.seenBy.join(', ')}`;
}
