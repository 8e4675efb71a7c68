import { posix, resolve } from 'node:path';
import type { Command } from 'commander';
import { TaskOrgError } from '#model/errors.ts';
import { clientAction, examples, forEachName, listOptions } from '#terminal/command.ts';
import { type ListOptions, printList } from '#terminal/output.ts';
import * as folders from './client.ts';

export function liveFolderCommands(volume: Command): void {
  const mount = volume
    .command('mount <task:path> <directory>')
    .description("show a directory of a task's volume on this machine, wherever the task runs");
  mount.addHelpText('after', examples('task-org volume mount papers-app:/consume /srv/scans'));
  clientAction(mount, async (client, source: string, given: string) => {
    const [, task, path] = /^([^:]+):(\/.*)$/.exec(source) ?? [];
    if (task === undefined || path === undefined)
      throw new TaskOrgError('invalid_input', `${source}: expected TASK:PATH with an absolute path, as in web:/data`);
    const directory = await folders.realDirectory(resolve(given));
    await folders.checkDirectory(client, directory, { task });
    await folders.mountFolder(client, { task, path: posix.resolve(path), directory });
  });

  const list = listOptions(volume.command('mounts').description('list the live folders of this machine'));
  list.addHelpText('after', examples('task-org volume mounts'));
  clientAction(list, async (client, options: ListOptions) =>
    printList(
      { items: await folders.listFolders(client) },
      [
        { title: 'DIRECTORY', value: ({ directory }) => directory },
        { title: 'SOURCE', value: ({ task, path }) => `${task}:${path}` },
        {
          title: 'STATE',
          value: ({ problem, mode }) => (problem ? `not connected: ${problem}` : mode ? 'synchronized' : 'connected'),
        },
      ],
      ({ directory }) => directory,
      options,
    ),
  );

  const unmount = volume
    .command('unmount <directory...>')
    .description('unmount live folders; their files stay in the cluster');
  unmount.addHelpText('after', examples('task-org volume unmount /srv/scans'));
  clientAction(unmount, (client, directories: string[]) =>
    forEachName(directories, async (given) => {
      const directory = await folders.realDirectory(resolve(given));
      const { task, path } = (await folders.listFolders(client)).find((one) => one.directory === directory) ?? {};
      await folders.unmountFolder(client, directory, `its files stay in the cluster, at ${task}:${path}`);
    }),
  );
}
