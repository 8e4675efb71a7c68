import type Docker from 'dockerode';
import { ignoreEnoent } from '../../../model/errors.ts';
import { isWithin } from '../../../model/host-access.ts';
import { mountPoints } from '../../../storage/snapshots/live-comparison.ts';
import { hasChangedSince } from '../../mounts/client.ts';
import { nameOf } from '../docker/inventory.ts';
import { realPathOf } from './find-mounts.ts';

export interface Originals {
  readonly adoptedAt: number;
  /** Those whose data was copied. */
  readonly adopted: readonly Docker.ContainerInfo[];
  readonly others: readonly Docker.ContainerInfo[];
}

/** A container that was created later may mount other data, such as that of another clone. */
export const existedAt = ({ Created }: Docker.ContainerInfo, at: number): boolean => Created * 1000 <= at;

/** Why `adopt --remove-originals` must not delete a volume or folder, if there is a reason. */
export async function reasonToKeep(
  { name, path }: { readonly name: string; readonly path: string },
  { adoptedAt, adopted, others }: Originals,
  mounts: Iterable<string> = mountPoints(),
): Promise<string | undefined> {
  const realPath = await realPathOf(path);
  const findUser = async (containers: Originals['others']): Promise<Docker.ContainerInfo | undefined> => {
    // Docker may list an anonymous volume without its source.
    for (const info of containers)
      for (const { Name, Source } of info.Mounts)
        if (Name === name || (Source && isWithin(await realPathOf(Source), realPath))) return info;
    return undefined;
  };
  const user = await findUser(others);
  if (user !== undefined) return `the container ${nameOf(user)} mounts it`;
  if ((await findUser(adopted)) === undefined) return 'no container is left to show that this is the adopted data';
  // Mount points are bytes, read as Latin-1.
  const raw = Buffer.from(realPath);
  if ([...mounts].some((point) => isWithin(point, raw.toString('latin1')))) return 'a file system is mounted there';
  return (await hasChangedSince(raw, adoptedAt).catch(ignoreEnoent)) ? 'it has changed since the adoption' : undefined;
}
