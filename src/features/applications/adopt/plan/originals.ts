import { nameBeforeAdoption } from '#adapters/docker/container-naming.ts';
import { rawMountPoints } from '#adapters/host/mounts.ts';
import { ignoreEnoent } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { mayHangAt } from '#features/applications/host-access/client.ts';
import { hasChangedSince } from '#features/data/project-volumes/client.ts';
import { writeOriginals } from '../originals/record.ts';
import { realPathOf } from './find-mounts.ts';
import { isMeantFor, type OtherUser } from './other-users.ts';
import type { PathUse } from './parents.ts';
import type { Plan } from './plan.ts';
import type { OriginalsList } from '../schemas.ts';

/** Records the containers and paths that stay behind. Must run just before the last copy. Returns the time from which changes count. */
export async function recordOriginals(dataDir: string, plan: Plan, attempt: string): Promise<number> {
  const { name, copies, prepared } = plan;
  const paths = copies.flatMap(({ source: path, volume, dockerVolume }) =>
    path === undefined ? [] : { path, volume, ...(dockerVolume && { dockerVolume }) },
  );
  for (const { path, volume } of prepared.draft.holdings)
    if (path !== undefined && !paths.some((one) => one.volume === volume))
      paths.push({ path: await realPathOf(path), volume });
  const containers = plan.containers.map(({ container }) => nameBeforeAdoption(container.Name.slice(1)));
  const copiedAt = Date.now();
  await writeOriginals(dataDir, name, { version: 1, attempt, containers, paths, copiedAt });
  return copiedAt;
}

/** Returns the reason, if any, why `adopt --remove-originals` must keep a volume or folder. `own` are the project's mounts. */
export async function reasonToKeep(
  { path, dockerVolume, copiedAt }: Pick<OriginalsList['items'][number], 'path' | 'dockerVolume' | 'copiedAt'>,
  others: readonly OtherUser[],
  own: readonly PathUse[],
  mounts: Iterable<string> = rawMountPoints(),
): Promise<string | undefined> {
  if (mayHangAt(path)) return 'it is on a share or a FUSE file system, which other machines may use';
  const realPath = await realPathOf(path);
  const uses = [...own, ...others];
  const user = others.find((one) => (dockerVolume && one.volume === dockerVolume) || isMeantFor(one, realPath, uses));
  if (user !== undefined) return `${user.who} mounts it`;
  // Mount points are bytes, read as Latin-1.
  const raw = Buffer.from(realPath);
  if ([...mounts].some((point) => isWithin(point, raw.toString('latin1')))) return 'a file system is mounted there';
  const hasChanged = await hasChangedSince(raw, copiedAt).catch(ignoreEnoent);
  return hasChanged ? 'it has changed since the adoption; delete it yourself once you have what you need' : undefined;
}
