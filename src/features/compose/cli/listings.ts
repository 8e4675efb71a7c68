import type { Command } from 'commander';
import { hasCode } from '../../../model/errors.ts';
import { summarizeReplication } from '../../../services/api/replication-text.ts';
import type { SlotView } from '../../../services/api/schemas.ts';
import { clientAction, listOptions } from '../../../terminal/command.ts';
import {
  age,
  type Column,
  type Listing,
  type ListOptions,
  print,
  printList,
  shortId,
} from '../../../terminal/output.ts';
import type { StackView } from '../schemas.ts';
import { fetchServices, projectName } from './project.ts';
import { stateWithHealth } from './wait.ts';

const RESTORED: Column<Pick<SlotView, 'restore'>> = {
  title: 'RESTORED FROM',
  value: ({ restore }) => {
    if (restore === undefined) return '';
    const { source, backup, missingSeconds } = restore;
    if (source === 'empty') return 'nothing: no backup';
    if (source === 'replica') return 'in-sync copy, nothing missing';
    const from = backup === null ? 'local data' : `backup ${shortId(backup)}`;
    if (missingSeconds === null) return backup === null ? from : `${from}, later writes missing`;
    return `${from}, ${missingSeconds === 0 ? 'nothing' : `up to ${missingSeconds} s`} missing`;
  },
};

const REPLICATION: Column<Pick<SlotView, 'replication'>> = {
  title: 'REPLICATION',
  value: ({ replication }) => (replication ? summarizeReplication(replication) : ''),
};

export function psCommand(compose: Command): void {
  const command = listOptions(compose.command('ps [service...]'))
    .description("list the project's replicas")
    .option('-a, --all', 'include stopped and finished ones')
    .option('--services', 'only service names');
  clientAction(command, async (client, names: string[], flags: ListOptions & { all?: boolean; services?: boolean }) => {
    const tasks = await fetchServices(client, await projectName(compose), names).catch((error: unknown) => {
      if (names.length === 0 && hasCode(error, 'not_found')) return [];
      throw error;
    });
    const items = tasks
      .flatMap(({ id, name, service, image, ingress, slots }) =>
        slots.map((slot) => ({ id, name, service, image, ingress, ...slot })),
      )
      .filter(({ state }) => flags.all || (state !== 'stopped' && state !== 'finished'));
    if (flags.services) {
      for (const name of new Set(items.map(({ service }) => service))) print(name);
      return;
    }
    const portsOf = ({ ingress, ports }: (typeof items)[number]): string[] => [
      ...ingress.map((port) => `*:${port}`),
      ...ports
        .map(({ host, container, protocol }) => `${host}->${container}/${protocol}`)
        .filter((port) => !ingress.includes(port)),
    ];
    printList(
      { items },
      [
        { title: 'NAME', value: ({ name }) => name },
        { title: 'SERVICE', value: ({ service }) => service },
        { title: 'INDEX', value: ({ slot }) => `${slot + 1}` },
        { title: 'IMAGE', value: ({ image }) => image, width: 36 },
        { title: 'NODE', value: ({ node }) => node ?? '' },
        { title: 'STATE', value: stateWithHealth },
        { title: 'STARTED', value: ({ startedAt }) => age(startedAt) },
        { title: 'PORTS', value: (row) => portsOf(row).join(', '), width: 40 },
        ...(items.some(({ replication }) => replication) ? [REPLICATION] : []),
        ...(items.some(({ restore }) => restore) ? [RESTORED] : []),
        { title: 'ERROR', value: ({ error }) => error, width: 60 },
      ],
      ({ id }) => id,
      flags,
    );
  });
}

export function lsCommand(compose: Command): void {
  const command = listOptions(compose.command('ls')).description("list the cluster's projects");
  clientAction(command, async (client, flags: ListOptions) =>
    printList(
      await client.get<Listing<StackView>>('/v1/stacks'),
      [
        { title: 'NAME', value: ({ name }) => name },
        { title: 'STATUS', value: ({ status }) => status },
        { title: 'UPDATED', value: ({ updatedAt }) => age(updatedAt) },
        { title: 'CONFIG FILES', value: ({ source }) => source, width: 80 },
      ],
      ({ name }) => name,
      flags,
    ),
  );
}
