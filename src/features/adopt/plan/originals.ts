import type Docker from 'dockerode';
import { ignoreEnoent } from '../../../model/errors.ts';
import { isWithin } from '../../../model/host-access.ts';
import { mountPoints } from '../../../storage/snapshots/live-comparison.ts';
import { hasChangedSince } from '../../mounts/client.ts';
import { writeOriginals } from '../originals/record.ts';
import { realPathOf } from './find-mounts.ts';
import { isMeantFor, type OtherUser } from './other-users.ts';
import type { Plan } from './plan.ts';

/** Call it just before the last copy. */
export async function recordOriginals(dataDir: string, plan: Plan, attempt: string): Promise<void> {
  const { name, copies, prepared } = plan;
  const paths = copies.flatMap(({ source: path, volume, dockerVolume }) =>
    path === undefined ? [] : { path, volume, ...(dockerVolume && { dockerVolume }) },
  );
  for (const { path, volume } of prepared.draft.holdings)
    if (path !== undefined && !paths.some((one) => one.volume === volume))
      paths.push({ path: await realPathOf(path), volume });
  const containers = plan.containers.map(({ container }) => container.Name.slice(1));
  await writeOriginals(dataDir, name, { version: 1, attempt, containers, paths, copiedAt: Date.now() });
}

export interface Evidence {
  readonly copiedAt: number;
  /** Those whose data was copied. */
  readonly adopted: readonly Docker.ContainerInfo[];
  readonly others: readonly OtherUser[];
  /** The project's Compose files. */
  readonly files: readonly string[];
  /** The paths whose files a service of the stack still mounts from the cluster. */
  readonly inCluster: readonly string[];
}

/** A container that was created later may mount other data, such as that of another clone. */
export const existedAt = ({ Created }: Docker.ContainerInfo, at: number): boolean => Created * 1000 <= at;

/** Why `adopt --remove-originals` must not delete a volume or folder, if there is a reason. */
export async function reasonToKeep(
  { name, path }: { readonly name: string; readonly path: string },
  { copiedAt, adopted, others, files, inCluster }: Evidence,
  mounts: Iterable<string> = mountPoints(),
): Promise<string | undefined> {
  const realPath = await realPathOf(path);
  const user = others.find((one) => one.volume === name || isMeantFor(one, realPath, files));
  if (user !== undefined) return `${user.who} mounts it`;
  // Docker may list an anonymous volume without its source.
  const used = await Promise.all(
    adopted
      .flatMap(({ Mounts }) => Mounts)
      .map(async ({ Name, Source }) => Name === name || (Source && isWithin(await realPathOf(Source), realPath))),
  );
  if (!used.some(Boolean)) return 'no container is left to show that this is the adopted data';
  // Mount points are bytes, read as Latin-1.
  const raw = Buffer.from(realPath);
  if ([...mounts].some((point) => isWithin(point, raw.toString('latin1')))) return 'a file system is mounted there';
  if (!(await Promise.all(inCluster.map(realPathOf))).includes(realPath))
    return 'no service in the cluster mounts its copy';
  return (await hasChangedSince(raw, copiedAt).catch(ignoreEnoent)) ? 'it has changed since the adoption' : undefined;
}
