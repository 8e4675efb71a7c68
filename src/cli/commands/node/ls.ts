import type { Command } from 'commander';
import { listPending } from '#features/cluster/join-codes/cli.ts';
import type { NodeView } from '#services/api/schemas.ts';
import { clientAction, examples, listOptions } from '#terminal/command.ts';
import { applyFilters, bytes, type Listing, type ListOptions, printList, shortId } from '#terminal/output.ts';
import { warnOfFaults } from '../warnings.ts';

export function lsCommand(node: Command): void {
  const command = listOptions(node.command('ls').description('list machines'));
  command.option('--pending', 'list machines on the LAN that can be admitted');
  command.addHelpText(
    'after',
    examples('task-org node ls', 'task-org node ls --filter status=dead', 'task-org node ls --format json'),
  );
  clientAction(command, async (client, options: ListOptions & { pending?: boolean }) => {
    if (options.pending) return await listPending(client, options);
    const listing = await client.get<Listing<NodeView>>('/v1/nodes');
    printList(
      listing,
      [
        { title: 'ID', priority: 'low', value: (n) => (options.trunc === false ? n.id : shortId(n.id)) },
        { title: 'NAME', priority: 'key', value: (n) => n.name, width: 32 },
        { title: 'STATUS', priority: 'high', value: (n) => n.status },
        { title: 'ROLE', priority: 'high', value: (n) => n.role },
        { title: 'AVAILABILITY', priority: 'high', value: (n) => n.availability },
        {
          title: 'ADDRESS',
          value: (n) => (options.trunc === false ? n.address : n.address.replace(/\/p2p\/.*/, '')),
          width: 48,
        },
        { title: 'CPUS', priority: 'low', value: (n) => String(n.cpus) },
        { title: 'MEMORY', priority: 'low', value: (n) => bytes(n.memoryBytes) },
        { title: 'REPLICAS', priority: 'low', value: (n) => String(n.copies) },
        { title: 'VERSION', priority: 'low', value: (n) => n.version },
        { title: 'CONDITION', priority: 'high', value: (n) => n.condition ?? '', width: 40 },
      ],
      (n) => n.id,
      options,
    );
    if (options.quiet || options.format === 'json' || options.trunc === false) return;
    warnOfFaults(applyFilters(listing.items, options.filter));
  });
}
