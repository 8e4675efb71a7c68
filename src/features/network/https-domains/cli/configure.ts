import { readFile } from 'node:fs/promises';
import type { Command } from 'commander';
import { TaskOrgError } from '#model/errors.ts';
import { decodeText } from '#model/plain-text.ts';
import { bareAddress } from '#model/typed-values.ts';
import { clientAction, examples, formatOption } from '#terminal/command.ts';
import { print, printWarnings } from '#terminal/output.ts';
import type { DomainSettings } from '../model.ts';

const PATH = '/v1/domains/settings';

type Options = Omit<DomainSettings, 'trustedProxies'> & { format: string; trustedProxies?: string };

const readRoot = (file: string): Promise<string> =>
  readFile(file).then(decodeText, ({ code }: NodeJS.ErrnoException) => {
    throw new TaskOrgError('invalid_input', `--acme-root: cannot read ${file} (${code})`);
  });

export function configureCommand(domain: Command): void {
  const command = domain
    .command('configure')
    .description("show or change the settings of all domains; '' restores a default")
    .option('--image <image>', 'image of Caddy')
    .option('--acme-url <url>', 'directory of the ACME CA')
    .option('--acme-root <file>', "PEM with which that CA's own address is trusted")
    .option('--email <address>', 'contact for the CA', bareAddress)
    .option('--address <ip>', 'free IPv4 address of the LAN, kept on a machine whose proxy is healthy')
    .option('--hook <task>', 'task that updates DNS when the healthy public machines change')
    .option('--challenge <type>', 'http or dns: how the CA validates names; dns if there is a DNS provider')
    .option('--dns-provider <code>', "DNS provider that publishes challenges, by lego's code, such as cloudflare")
    .option('--dns-secret <secret>', "secret with the provider's variables, a NAME=VALUE on each line")
    .option('--dns-resolver <ip>', "resolver that sees public DNS, if the machines' own does not")
    .option('--lego-image <image>', 'image of lego 4')
    .option('--eab-key-id <id>', "key id of the CA's external account binding")
    .option('--eab-secret <secret>', "secret with that binding's HMAC key")
    .option('--trusted-proxies <ranges>', 'addresses or CIDR ranges of a CDN or tunnel in front, separated by commas')
    .addOption(formatOption('table, or json'));
  command.addHelpText('after', examples('task-org domain configure --email admin@example.org'));
  clientAction(command, async (client, { format, trustedProxies: ranges, ...given }: Options) => {
    if (given.challenge && !['http', 'dns'].includes(given.challenge))
      throw new TaskOrgError('invalid_input', `--challenge: expected http or dns, found '${given.challenge}'`);
    if (given.acmeRoot) given.acmeRoot = await readRoot(given.acmeRoot);
    const trustedProxies = ranges && (ranges.match(/[^\s,]+/g) ?? []);
    const entries = Object.entries({ ...given, ...(ranges !== undefined && { trustedProxies }) });
    const change = {
      set: Object.fromEntries(entries.filter(([, value]) => value !== '')),
      reset: entries.flatMap(([key, value]) => (value === '' ? key : [])),
    };
    const { warnings = [], ...settings }: DomainSettings & { warnings?: string[] } = await (entries.length > 0
      ? client.json<DomainSettings>('POST', PATH, change)
      : client.get<DomainSettings>(PATH));
    printWarnings(warnings);
    if (format === 'json') return print(JSON.stringify(settings));
    for (const [key, value] of Object.entries(settings)) print(`${key}: ${key === 'acmeRoot' ? 'set' : value}`);
  });
}
