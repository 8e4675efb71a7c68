import { readFile } from 'node:fs/promises';
import type { Command } from 'commander';
import { formatTime } from '#model/dates.ts';
import { TaskOrgError } from '#model/errors.ts';
import { decodeText } from '#model/plain-text.ts';
import { clientAction, examples, forEachName, formatOption, listOptions } from '#terminal/command.ts';
import { type Listing, type ListOptions, note, print, printList } from '#terminal/output.ts';
import type { CertificateView } from '../schemas.ts';

const PATH = '/v1/domains/certificates';

// The path is not quoted: it may be the key itself, given by mistake.
const read = (what: string, file: string): Promise<string> =>
  readFile(file).then(decodeText, ({ code }: NodeJS.ErrnoException) => {
    throw new TaskOrgError('invalid_input', `cannot read the ${what} file (${code})`, {
      hint: 'give the path of a PEM file',
    });
  });

export function certificateCommands(domain: Command): void {
  const retry = domain
    .command('retry')
    .description('repeat failed orders of certificates now')
    .argument('[name]', 'name of a domain; by default all')
    .addHelpText('after', examples('task-org domain retry shop.example.org'));
  clientAction(retry, async (client, name: string | undefined) => {
    const { names } = await client.json<{ names: string[] }>('POST', '/v1/domains/retry', { name });
    if (names.length === 0) note('No order has failed.');
    for (const one of names) print(one);
  });

  const ca = domain.command('ca').description('print the CA certificate that clients of private names must trust');
  ca.addHelpText('after', examples('task-org domain ca > ca.pem'));
  clientAction(ca, async (client) => print((await client.get<{ pem: string }>('/v1/domains/ca')).pem.trim()));

  const parent = domain.command('certificate').description('list certificates, and manage your own');
  const add = parent
    .command('add')
    .description('serve your own certificate for the domains that it covers')
    .argument('<cert>', 'PEM file with the certificate, followed by its intermediates')
    .argument('<key>', 'PEM file with its private key')
    .addOption(formatOption('table, or json'))
    .addHelpText('after', examples('task-org domain certificate add fullchain.pem key.pem'));
  clientAction(add, async (client, cert: string, key: string, { format }: { format: string }) => {
    const body = { chain: await read('certificate', cert), key: await read('key', key) };
    const added = await client.json<CertificateView>('POST', PATH, body);
    print(format === 'json' ? JSON.stringify(added) : added.id);
    if (added.domains.length === 0) note(`No domain uses it now. It covers ${added.names.join(', ')}.`);
  });

  const ls = listOptions(parent.command('ls').description('list certificates and the domains that use them'));
  ls.addHelpText('after', examples('task-org domain certificate ls'));
  clientAction(ls, async (client, options: ListOptions) =>
    printList(
      await client.get<Listing<CertificateView>>(PATH),
      [
        { title: 'ID', value: (one) => one.id, width: 64 },
        { title: 'SOURCE', value: (one) => one.source },
        { title: 'NAMES', value: (one) => one.names.join(', '), width: 48 },
        { title: 'ISSUER', value: (one) => one.issuer },
        { title: 'EXPIRES', value: (one) => formatTime(one.notAfter).slice(0, 10) },
        { title: 'USED BY', value: (one) => one.domains.join(', '), width: 48 },
      ],
      (one) => one.id,
      options,
    ),
  );

  const rm = parent
    .command('rm')
    .description('remove your own certificates')
    .argument('<ids...>', 'ids of certificates');
  rm.addHelpText('after', examples('task-org domain certificate rm 3f9a1c07be52'));
  clientAction(rm, (client, ids: string[]) =>
    forEachName(ids, async (id) => {
      await client.json('DELETE', `${PATH}/${encodeURIComponent(id)}`);
      print(id);
    }),
  );
}
