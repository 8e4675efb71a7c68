import { type Command, Option } from 'commander';
import { queryString } from '#client/query-string.ts';
import { clientAction, collect, examples, listOptions } from '#terminal/command.ts';
import { age, type Column, type ListOptions, note, print, printList, time } from '#terminal/output.ts';
import { AGE_OR_DATE, readsBounds } from '#terminal/point-in-time.ts';
import { lifetimeMs } from '#terminal/time-options.ts';
import { type ApiTokenView, type AuditEntry, type IssuedToken, TOKEN_ROLES } from '../model.ts';

const TOKEN_COLUMNS: Column<ApiTokenView>[] = [
  ...(['id', 'name', 'kind', 'role'] as const).map((key) => ({
    title: key.toUpperCase(),
    value: (row: ApiTokenView) => row[key],
  })),
  { title: 'STACKS', value: ({ stacks }) => stacks?.join(',') ?? '(all)' },
  { title: 'CREATED', priority: 'low', value: ({ createdAt, createdBy }) => `${age(createdAt)} by ${createdBy}` },
  { title: 'EXPIRES', value: ({ expiresAt }) => (expiresAt === null ? 'never' : time(expiresAt)) },
];
const AUDIT_COLUMNS: Column<AuditEntry>[] = [
  { title: 'TIME', value: ({ at }) => time(at) },
  { title: 'USER', priority: 'high', value: ({ user }) => user },
  { title: 'FROM', value: ({ address }) => address },
  {
    title: 'REQUEST',
    priority: 'high',
    value: ({ method, path, subject }) => `${method} ${path} ${subject}`,
    width: 70,
  },
  { title: 'STATUS', priority: 'high', value: ({ status }) => String(status) },
];

interface CreateOptions {
  readonly role: string;
  readonly expires?: number;
  readonly stack: string[];
}

export function apiTokenCommands(program: Command): void {
  const group = program.command('api-token').description('manage tokens for the network API');
  const create = group
    .command('create <name>')
    .description('create a token and print it')
    .addOption(new Option('--role <role>', 'what it may do').choices(TOKEN_ROLES).default('viewer'))
    .option('--expires <duration>', 'its lifetime (default: until it is revoked)', lifetimeMs)
    .option('--stack <name>', 'limit it to this stack; repeatable', collect, [])
    .addHelpText(
      'after',
      examples(
        'task-org api-token create ci --role operator --expires 90d',
        'task-org api-token create prometheus --role metrics',
      ),
    );
  clientAction(create, async (client, name: string, { role, expires, stack }: CreateOptions) => {
    const body = { name, role, expiresMs: expires, ...(stack.length > 0 && { stacks: stack }) };
    print((await client.json<IssuedToken>('POST', '/v1/api-tokens', body)).token);
    if (process.stdout.isTTY) note('Save it now: it cannot be shown again.');
  });
  const ls = listOptions(group.command('ls').description('list tokens and sessions')).addHelpText(
    'after',
    examples('task-org api-token ls'),
  );
  clientAction(ls, async (client, options: ListOptions) =>
    printList<ApiTokenView>(await client.get('/v1/api-tokens'), TOKEN_COLUMNS, ({ id }) => id, options),
  );
  const revoke = group
    .command('revoke <name...>')
    .alias('rm')
    .description('revoke tokens by name or id, with their sessions')
    .addHelpText('after', examples('task-org api-token revoke ci'));
  clientAction(revoke, async (client, names: string[]) => {
    for (const name of names) {
      await client.json('DELETE', `/v1/api-tokens/${encodeURIComponent(name)}`);
      print(name);
    }
  });
}

export function auditCommand(program: Command): void {
  const command = listOptions(program.command('audit').description('show who changed what'))
    .option('--since <when>', AGE_OR_DATE)
    .addHelpText('after', examples('task-org audit --since 1d --filter user=ci'));
  clientAction(readsBounds(command), async (client, options: ListOptions & { since?: number }) =>
    printList<AuditEntry>(
      await client.get(`/v1/audit${queryString({ since: options.since })}`),
      AUDIT_COLUMNS,
      ({ id }) => id,
      options,
    ),
  );
}

export function caCommand(program: Command): void {
  const command = program
    .command('ca')
    .description("print the cluster's CA certificate")
    .addHelpText('after', examples('task-org ca > ca.pem'));
  clientAction(command, async (client) => print((await client.get<{ pem: string }>('/v1/ca')).pem));
}
