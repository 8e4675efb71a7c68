import { once } from 'node:events';
import { createReadStream, fstatSync, ftruncateSync } from 'node:fs';
import type { Command } from 'commander';
import { TaskOrgError } from '#model/errors.ts';
import { clientAction, examples } from '#terminal/command.ts';
import { confirm } from '#terminal/confirm.ts';
import { findDataPlace, findVolume } from '#terminal/named-volume.ts';
import { upload, filesOf } from './cp.ts';
import { download } from './download.ts';

/** `volume export` and `volume import`: all of a task's data as one tar archive. */
export function archiveCommands(volume: Command): void {
  const out = volume
    .command('export <task>')
    .usage('[options] <VOLUME | TASK>')
    .description('write a volume or all data of a task, from its newest backup, as a tar archive to standard output')
    .option('--backup <id>', 'from this backup or branch');
  out.addHelpText('after', examples('task-org volume export shop_db > db.tar', 'task-org volume export db > db.tar'));
  clientAction(out, async (client, task: string, { backup }: { backup?: string }) => {
    if (process.stdout.isTTY)
      throw new TaskOrgError('invalid_input', 'an archive is not for a terminal', {
        hint: `task-org volume export ${task} > ${task}.tar`,
      });
    const { source, path, volume } = await findDataPlace(client, task);
    const query = { backup: backup ?? volume?.backup, ...(path !== '' && { path, archive: 'true' }) };
    const before = fstatSync(process.stdout.fd);
    try {
      // `pipeline` would emit a download error on standard output, which would end the program.
      for await (const bytes of download(client, filesOf(source, query)))
        if (!process.stdout.write(bytes)) await once(process.stdout, 'drain');
    } catch (error) {
      // tar accepts an archive that is cut off between two entries, so remove the partial output.
      if (before.isFile()) ftruncateSync(process.stdout.fd, before.size);
      throw error;
    }
  });

  const into = volume
    .command('import <task> [file]')
    .description(
      'replace all data of a stopped task by an archive that export made (standard input unless a file is named)',
    )
    .option('-y, --yes', 'do not ask');
  into.addHelpText('after', examples('task-org volume import db db.tar', 'task-org volume import --yes db < db.tar'));
  clientAction(into, async (client, task: string, file: string | undefined, options: { yes?: boolean }) => {
    if ((await findVolume(client, task)) !== undefined)
      throw new TaskOrgError('invalid_input', `${task} is one volume, and import replaces all data of a task`, {
        hint: `unpack the archive, and run task-org volume cp -a DIR/. ${task}:/`,
      });
    await confirm(`Replace all data of ${task}? The present data is kept as a manual backup.`, options.yes);
    await upload(client, task, {}, file === undefined ? process.stdin : createReadStream(file));
  });
}
