import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { ignoreNotFound } from '#model/errors.ts';
import { isHostPathSet } from '#model/host-path-backups.ts';
import { formatBytes } from '#model/human-units.ts';
import type { NamedVolume, VolumeRemoval } from '#services/api/schemas-named-volumes.ts';
import type { RemovalView } from '#services/api/schemas-trash.ts';
import { clientAction, examples } from '#terminal/command.ts';
import { confirm } from '#terminal/confirm.ts';
import { findVolume, namedVolumeRoute } from '#terminal/named-volume.ts';
import { note, print, printWarnings, shortId } from '#terminal/output.ts';
import { noteDeletedData } from '#terminal/trash-note.ts';
import { listVolumes } from '../backup/ls.ts';

const isWholeSet = ({ set, path }: NamedVolume): boolean => path === '' || isHostPathSet(set);

/** An unknown name, or a volume that is in use, is reported in its turn. */
async function noteEffect(client: ApiClient, name: string, volume: NamedVolume | undefined): Promise<void> {
  const sets = (await listVolumes(client, volume?.set ?? name).catch(ignoreNotFound))?.items ?? [];
  for (const { id, task, node, backups, sizeBytes } of sets)
    if (volume === undefined || isWholeSet(volume)) note(`${id} has ${formatBytes(sizeBytes)} in ${backups} backup(s)`);
    else if (volume.dangling && volume.backup === undefined && node !== null)
      note(`${task} restarts, because ${name} is stored with its volumes`);
}

async function removeSets(client: ApiClient, task: string): Promise<void> {
  const { items } = await listVolumes(client, task);
  const { trash } = await client.json<RemovalView>('DELETE', `/v1/volumes/${encodeURIComponent(task)}`);
  for (const { id } of items) print(id);
  noteDeletedData(trash);
}

async function removeVolume(client: ApiClient, name: string, { ref }: NamedVolume): Promise<void> {
  const { trash, backup, warnings } = await client.json<VolumeRemoval>('DELETE', namedVolumeRoute(name));
  print(name);
  printWarnings(warnings);
  noteDeletedData(trash[0], name);
  if (backup !== undefined)
    note(`then mount it again, and put its files back: task-org restore ${ref}:/ --backup ${shortId(backup)}`);
}

export function rmCommand(volume: Command): void {
  const command = volume
    .command('rm <task...>')
    .usage('[options] <VOLUME | TASK>...')
    .description('move unused volumes, or all data of removed tasks, to the trash')
    .option('-y, --yes', 'do not ask');
  command.addHelpText('after', examples('task-org volume rm shop_db', 'task-org volume ls --filter dangling=true'));
  clientAction(command, async (client, names: string[], options: { yes?: boolean }) => {
    const volumes = await Promise.all(names.map((name) => findVolume(client, name)));
    for (const [i, name] of names.entries()) await noteEffect(client, name, volumes[i]);
    await confirm(`Remove all data of ${names.join(', ')}?`, options.yes);
    for (const [i, name] of names.entries()) {
      const found = volumes[i];
      if (found === undefined || isWholeSet(found)) await removeSets(client, found?.set ?? name);
      else await removeVolume(client, name, found);
    }
  });
}
