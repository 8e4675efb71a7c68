import type { Command } from 'commander';
import { shortImageId } from '../../../model/image-reference.ts';
import { clientAction, examples, listOptions } from '../../../terminal/command.ts';
import { bytes, type Listing, type ListOptions, printList } from '../../../terminal/output.ts';
import type { ImageView } from '../routes.ts';

const pinnedVersions = ({ pinned = [] }: ImageView): string =>
  pinned
    .map(({ id, platform, nodes }) => `${shortImageId(id)} ${platform} on ${nodes.join(', ') || 'none'}`)
    .join('; ');

export function lsCommand(image: Command): void {
  const command = listOptions(image.command('ls').description('list images, who has them and who uses them'));
  command.addHelpText('after', examples('task-org image ls', 'task-org image ls --format json'));
  clientAction(command, async (client, options: ListOptions) => {
    printList(
      await client.get<Listing<ImageView>>('/v1/images'),
      [
        { title: 'IMAGE', value: (i) => i.image, width: 60 },
        { title: 'SIZE', value: (i) => (i.nodes.length === 0 ? '' : bytes(i.sizeBytes)) },
        { title: 'MACHINES', value: (i) => i.nodes.join(', ') || 'none', width: 48 },
        { title: 'USED BY', value: (i) => i.tasks.join(', '), width: 40 },
        { title: 'PINNED', priority: 'low', value: pinnedVersions, width: 72 },
      ],
      (i) => i.image,
      options,
    );
  });
}
