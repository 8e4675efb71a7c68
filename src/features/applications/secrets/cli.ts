import { createReadStream } from 'node:fs';
import type { Command } from 'commander';
import { TaskOrgError } from '#model/errors.ts';
import type { SecretKind } from '#model/task-secrets.ts';
import type { TrashRef } from '#services/api/schemas-trash.ts';
import { clientAction, collect, examples, forEachName, listOptions, pairs } from '#terminal/command.ts';
import { age, type Listing, type ListOptions, note, print, printList, printWarnings } from '#terminal/output.ts';
import { restoreFromTrashCommand } from '#terminal/trash-note.ts';
import type { SecretView } from './model.ts';

interface CreateOptions {
  readonly label: string[];
  readonly replace?: boolean;
  readonly registry?: string;
}

async function readValue(file: string): Promise<Buffer> {
  const { valueBytes } = (await import('./model.ts')).SECRET_LIMITS;
  if (file === '-' && process.stdin.isTTY) note('Reading the value from standard input; end it with Ctrl-D.');
  let value = Buffer.alloc(0);
  try {
    for await (const part of file === '-' ? process.stdin : createReadStream(file)) {
      value = Buffer.concat([value, part as Buffer]);
      if (value.length > valueBytes) break;
    }
  } catch (error) {
    // Not quoted: it may be the value itself, given by mistake.
    throw new TaskOrgError('invalid_input', `cannot read the file (${(error as NodeJS.ErrnoException).code})`, {
      hint: 'give the path of a file, or - for standard input',
    });
  }
  if (value.length === 0 || value.length > valueBytes)
    throw new TaskOrgError(
      'invalid_input',
      `the value is ${value.length === 0 ? 'empty' : 'too large'}: expected 1 byte to ${valueBytes / 1024} KiB`,
    );
  return value;
}

/** As image names spell it. */
const registryHost = (server: string): string =>
  server
    .toLowerCase()
    .replace(/^https?:\/\//, '')
    .replace(/\/.*/, '')
    .replace(/^index\.(?=docker\.io$)/, '');

/** Adds `create`, `ls` and `rm` to `secret` or `config`. */
export function addValueCommands(parent: Command, kind: SecretKind): void {
  const path = `/v1/${kind}s`;
  const create = parent
    .command('create')
    .description(`create a ${kind} from a file or standard input`)
    .argument('<name>', `name of the ${kind}`)
    .argument('[file]', 'file with the value, or - for standard input', '-')
    .option('-l, --label <k=v>', `label of the ${kind}`, collect, [])
    .option('--replace', 'change an existing value; replicas get it at their next start')
    .addHelpText('after', examples(`task-org ${kind} create site ./site.${kind === 'secret' ? 'key' : 'conf'}`));
  if (kind === 'secret') create.option('--registry <host>', 'the value is USER:PASSWORD for pulls from this registry');
  clientAction(create, async (client, name: string, file: string, { label, replace, registry }: CreateOptions) => {
    const labels = label.length > 0 ? pairs('--label', label) : undefined;
    const data = (await readValue(file)).toString('base64');
    const body = { name, data, labels, replace, registry: registry && registryHost(registry) };
    const { warning } = await client.json<{ warning?: string }>('POST', path, body);
    if (warning !== undefined) printWarnings([warning]);
    print(name);
  });

  const ls = listOptions(parent.command('ls').description(`list ${kind}s and the tasks that use them`));
  ls.addHelpText('after', examples(`task-org ${kind} ls --format json`));
  clientAction(ls, async (client, options: ListOptions) => {
    printList(
      await client.get<Listing<SecretView>>(path),
      [
        { title: 'NAME', value: (s) => s.name, width: 64 },
        { title: 'CREATED', value: (s) => age(s.createdAt) },
        {
          title: 'USED BY',
          value: (s) =>
            [...s.tasks, ...(s.otherUsers ?? []), ...(s.registry ? [`pulls from ${s.registry}`] : [])].join(', '),
          width: 60,
        },
      ],
      (s) => s.name,
      options,
    );
  });

  const rm = parent
    .command('rm')
    .description(`move ${kind}s that no task uses to the trash`)
    .argument('<names...>', `names of ${kind}s`);
  rm.addHelpText('after', examples(`task-org ${kind} rm site`));
  clientAction(rm, (client, names: string[]) =>
    forEachName(names, async (name) => {
      const { trash } = await client.json<{ trash?: TrashRef }>('DELETE', `${path}/${encodeURIComponent(name)}`);
      print(name);
      if (trash !== undefined) note(`to bring it back within 7 days: ${restoreFromTrashCommand(trash)}`);
    }),
  );
}

export const secretCommands = (program: Command): void =>
  addValueCommands(program.command('secret').description('manage secrets'), 'secret');
