import type { Command } from 'commander';
import { formatTime } from '#model/dates.ts';
import { clientAction, examples, listOptions } from '#terminal/command.ts';
import { applyFilters, type Listing, type ListOptions, note, printList } from '#terminal/output.ts';
import { certificateCommands } from './cli/certificates.ts';
import { configureCommand } from './cli/configure.ts';
import type { DomainView } from './schemas.ts';
import { certificateText, notesOf, targetText } from './text.ts';

export { addressCommands } from './cli/address.ts';

export function domainCommands(program: Command): void {
  const domain = program.command('domain').description('manage domains and their certificates');
  for (const add of [lsCommand, configureCommand, certificateCommands]) add(domain);
}

function lsCommand(domain: Command): void {
  const command = listOptions(domain.command('ls').description('list domains, and what keeps any from being served'));
  command.addHelpText('after', examples('task-org domain ls'));
  clientAction(command, async (client, options: ListOptions) => {
    const listing = await client.get<Listing<DomainView>>('/v1/domains');
    printList(
      listing,
      [
        { title: 'DOMAIN', value: (one) => one.domain, width: 64 },
        { title: 'TARGET', value: targetText },
        { title: 'STATE', value: (one) => one.state },
        { title: 'MACHINES', value: (one) => String(one.machines.length) },
        { title: 'CERTIFICATE', value: certificateText },
        {
          title: 'EXPIRES',
          value: ({ certificate }) => (certificate ? formatTime(certificate.notAfter).slice(0, 10) : ''),
        },
      ],
      (one) => one.domain,
      options,
    );
    if (options.quiet || options.format === 'json') return;
    const problems = applyFilters(listing.items, options.filter).flatMap((one) =>
      notesOf(one).map((problem) => ({ domain: one.domain, problem })),
    );
    for (const [problem, affected] of Map.groupBy(problems, (one) => one.problem)) {
      const isOfAll = affected.length > 1 && affected.length === listing.items.length;
      note(`${isOfAll ? 'all domains' : affected.map((one) => one.domain).join(', ')}: ${problem}`);
    }
    const retries = applyFilters(listing.items, options.filter).flatMap(({ failure }) => failure?.retryAt ?? []);
    if (retries.length > 0)
      note(
        `next attempt at a certificate: ${formatTime(Math.min(...retries), { unit: 'second' })}; task-org domain retry starts it now`,
      );
  });
}
