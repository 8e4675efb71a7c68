import { createInterface } from 'node:readline/promises';
import { Argument, type Command, Option } from 'commander';
import { readInput } from '#adapters/host/text-file.ts';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { clientAction, examples, listOptions } from '#terminal/command.ts';
import { age, type Column, type ListOptions, print, printList, time } from '#terminal/output.ts';
import { type DeviceView, ROLES, type UserView, userName } from '../model.ts';

const USER_COLUMNS: Column<UserView>[] = [
  { title: 'NAME', value: ({ name }) => name },
  { title: 'ROLE', value: ({ role }) => role },
  { title: 'CREATED', value: ({ createdAt }) => age(createdAt) },
  { title: 'SECOND FACTOR', value: ({ hasSecondFactor }) => (hasSecondFactor ? 'yes' : '') },
];
const DEVICE_COLUMNS: Column<DeviceView>[] = [
  { title: 'ID', value: ({ id }) => id },
  { title: 'NAME', value: ({ name }) => name },
  { title: 'DEVICE', value: ({ device }) => device?.label ?? '' },
  { title: 'FROM', value: ({ device }) => device?.address ?? '' },
  { title: 'EXPIRES', value: ({ expiresAt }) => time(expiresAt ?? 0) },
];
const STDIN_FLAG = ['--password-stdin', 'read the password from standard input'] as const;
type Options = { readonly role?: string; readonly passwordStdin?: boolean };

async function readPassword(client: ApiClient, { passwordStdin }: Options): Promise<string> {
  // Fails before anything is typed or sent. Over the network it needs a token, for which the client insists on TLS.
  await client.get('/v1/users');
  // An editor may have added empty lines.
  if (passwordStdin) return (await readInput('-')).replace(/\n\s*$/, '');
  if (!process.stdin.isTTY)
    throw new TaskOrgError('invalid_input', 'there is no terminal to ask for a password', {
      hint: 'add --password-stdin',
    });
  // Without an output, nothing is echoed.
  const terminal = createInterface({ input: process.stdin, terminal: true, historySize: 0 });
  const answers: string[] = [];
  process.stderr.write('New password: ');
  for await (const line of terminal) {
    if (answers.push(line) === 2) break;
    process.stderr.write('\nRepeat it: ');
  }
  terminal.close();
  process.stderr.write('\n');
  if (answers[1] !== undefined && answers[0] === answers[1]) return answers[1];
  throw new TaskOrgError('invalid_input', 'nothing was changed: the same password must be entered twice');
}

export function userCommands(program: Command): void {
  const group = program.command('user').description('manage the users of the web page, and their devices');
  const verb = (usage: string, description: string, example: string): Command =>
    group
      .command(usage)
      .description(description)
      .addHelpText('after', examples(`task-org user ${example}`));
  const path = (name: string): string => `/v1/users/${encodeURIComponent(name)}`;

  const add = verb('add <name>', 'add a user, and ask for their password', 'add owner --role admin').addOption(
    new Option('--role <role>', 'what the user may do').choices(ROLES).default('viewer'),
  );
  clientAction(add.option(...STDIN_FLAG), async (client, name: string, options: Options) => {
    await client.json('POST', '/v1/users', { name, role: options.role, password: await readPassword(client, options) });
    print(userName(name));
  });
  clientAction(listOptions(verb('ls', 'list users', 'ls')), async (client, options: ListOptions) =>
    printList<UserView>(await client.get('/v1/users'), USER_COLUMNS, ({ name }) => name, options),
  );
  const passwd = verb('passwd <name>', "set a user's password, and sign out their devices", 'passwd owner');
  clientAction(passwd.option(...STDIN_FLAG), async (client, name: string, options: Options) => {
    await client.json('POST', path(name), { password: await readPassword(client, options) });
    print(userName(name));
  });
  const setRole = verb('role <name>', "change a user's role, and sign out their devices", 'role owner operator');
  clientAction(
    setRole.addArgument(new Argument('<role>').choices(ROLES)),
    async (client, name: string, role: string) => {
      await client.json('POST', path(name), { role });
      print(userName(name));
    },
  );
  clientAction(
    verb('rm <name>', 'remove a user, and sign out their devices', 'rm owner'),
    async (client, name: string) => {
      await client.json('DELETE', path(name));
      print(userName(name));
    },
  );
  clientAction(
    verb('reset-2fa <name>', "remove a user's second factor, and sign out their devices", 'reset-2fa owner'),
    async (client, name: string) => {
      const { changed } = await client.json<{ changed: boolean }>('DELETE', `${path(name)}/second-factor`);
      print(changed ? userName(name) : `${userName(name)} has no second factor`);
    },
  );
  const devices = listOptions(verb('devices', 'list signed-in devices', 'devices --filter name=owner'));
  clientAction(devices, async (client, options: ListOptions) =>
    printList<DeviceView>(await client.get('/v1/devices'), DEVICE_COLUMNS, ({ id }) => id, options),
  );
  clientAction(verb('sign-out <id>', 'sign out a device', 'sign-out 3f9c2a7be01d4c58'), async (client, id: string) => {
    await client.json('DELETE', `/v1/devices/${encodeURIComponent(id)}`);
    print(id);
  });
}
