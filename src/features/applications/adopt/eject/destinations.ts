import { lstat, mkdir, readdir, realpath, rm } from 'node:fs/promises';
import { basename, dirname, join, relative } from 'node:path';
import type Docker from 'dockerode';
import { liveMounts, readMounts } from '#adapters/host/mounts.ts';
import { imageVolumeAt } from '#model/data-paths.ts';
import { ignoreEnoent, TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { cleanPath } from '#model/task-container.ts';
import { SEED_CONTENT } from '#model/task-mounts.ts';
import { COMPOSE, engine } from '../docker/containers.ts';
import { hasContent, type PlannedCopy, refusalFor, unmounted } from './plan.ts';
import type { Copy } from './schemas.ts';
import { outermost } from '#model/host-paths.ts';
import { lacksVolume } from './taken-directories.ts';

// Chooses each copy's destination, the staging directory for its new files, and the directory that receives its former files.

export const timestampForNames = (): string => new Date().toISOString().replaceAll(/[-:]|\..*/g, '');

export interface Place extends PlannedCopy {
  readonly destination: string;
  readonly isNew: boolean;
}

/** Resolves the destination of a bind, following links as Docker does. Returns undefined for a volume. */
export async function placeOfPath(copy: PlannedCopy): Promise<Place | undefined> {
  if (copy.to.kind !== 'path') return undefined;
  const { path } = copy.to;
  const resolved = await realpath(path).catch(ignoreEnoent);
  if (resolved !== undefined) return { ...copy, destination: resolved, isNew: false };
  if ((await lstat(path).catch(ignoreEnoent)) !== undefined)
    throw new TaskOrgError('refused', `${path} is a link to nothing`, {
      hint: 'create its target, or remove the link',
    });
  await mkdir(dirname(path), { recursive: true });
  return { ...copy, destination: join(await realpath(dirname(path)), basename(path)), isNew: true };
}

/** Resolves the destination of a volume after `docker compose create`. `known` names the volumes that existed before. */
export async function placeOfVolume(
  copy: PlannedCopy,
  containers: readonly Docker.ContainerInfo[],
  known: ReadonlySet<string>,
): Promise<Place | undefined> {
  const { from, to } = copy;
  if (to.kind === 'path') return undefined;
  const name =
    to.kind === 'volume'
      ? to.name
      : containers
          .find(
            ({ Labels }) =>
              Labels[`${COMPOSE}service`] === to.service && Labels[`${COMPOSE}container-number`] === `${to.slot + 1}`,
          )
          ?.Mounts.find(({ Destination }) =>
            to.target
              ? cleanPath(to.target) === cleanPath(Destination)
              : imageVolumeAt(cleanPath(Destination)).name === from.volume,
          )?.Name;
  if (name === undefined && from.isEmpty) return undefined;
  if (name === undefined) {
    const reason = to.kind === 'anonymous' && to.target && lacksVolume(to.service, to.target);
    throw refusalFor([{ ...unmounted(from), ...(reason && { reason }) }]);
  }
  const { Driver, Options, Mountpoint } = await engine().getVolume(name).inspect();
  const isBind = Options?.o?.split(',').includes('bind') === true;
  if (Driver !== 'local' || (Options?.device !== undefined && !isBind))
    throw refusalFor([
      { ...unmounted(from), reason: `belongs in the volume ${name}, which is not on this machine's disk` },
    ]);
  const destination = await realpath((isBind && Options?.device) || Mountpoint);
  // Docker has filled a new volume from the image. Those files are not the user's, so they need not be kept.
  for (const entry of isBind || known.has(name) ? [] : await readdir(destination))
    await rm(join(destination, entry), { recursive: true });
  return { ...copy, destination, isNew: false };
}

/** `kept` lists the project's own files and its services' host paths, which must stay. `timestamp` makes the new names unique. */
export async function arrange(places: readonly Place[], kept: readonly string[], timestamp: string): Promise<Copy[]> {
  // A live folder at a destination is unmounted before the files are put in place.
  const live = liveMounts().filter((point) => places.some(({ destination }) => destination === point));
  const mounts = readMounts()
    .map(({ point }) => point)
    .filter((point) => !live.includes(point));
  const stagings = new Map<string, string>();
  const copies: Omit<Copy, 'keep'>[] = [];
  for (const { label, from, to, destination, isNew } of places) {
    // A rename cannot leave the file system, nor move a mount point.
    const [directory, name] = mounts.includes(destination)
      ? [destination, '']
      : [dirname(destination), basename(destination)];
    const [kind, volume, ...inside] = from.path.split('/');
    const part = `${kind}/${volume}`;
    const staging = stagings.get(`${from.set}/${part}`) ?? join(directory, `${name && `.${name}`}.eject-${timestamp}`);
    stagings.set(`${from.set}/${part}`, staging);
    const source = join(staging, 'files', ...(to.kind === 'path' ? [SEED_CONTENT] : inside));
    const aside = join(directory, `${name}.before-eject-${timestamp}`);
    const onlyMissing = to.kind === 'path' && to.onlyMissing && (await hasContent(destination));
    copies.push({ label, set: from.set, part, staging, source, destination, aside, onlyMissing, isNew });
  }
  const resolved = await Promise.all(kept.map((path) => realpath(path).catch(ignoreEnoent)));
  const taken = [...resolved.flatMap((path) => path ?? []), ...copies.map(({ destination }) => destination)];
  // The loop also visits the copies that it appends, because mounts can be nested.
  for (const outer of copies) {
    const inside = (paths: readonly string[]) =>
      paths.filter((path) => path !== outer.destination && isWithin(path, outer.destination));
    for (const point of outermost(inside([...mounts, ...taken])).filter(
      (one) => !taken.includes(one) && !outer.onlyMissing,
    )) {
      if (!(await lstat(point)).isDirectory())
        throw new TaskOrgError('refused', `${point} is a mount point inside ${outer.label}`, {
          hint: 'unmount it for the eject',
        });
      const [staging, aside] = [join(point, `.eject-${timestamp}`), join(point, `.before-eject-${timestamp}`)];
      const copiedFrom = join(outer.copiedFrom ?? outer.source, relative(outer.destination, point));
      const place = { label: point, destination: point, source: join(staging, 'files'), isNew: false };
      copies.push({ ...outer, ...place, staging, aside, copiedFrom });
    }
  }
  const all = [
    ...resolved.flatMap((path) => path ?? []),
    ...copies.flatMap((one) => [one.destination, one.staging, one.aside]),
  ];
  return copies.map((copy) => {
    const isInside = (path: string): boolean => path !== copy.destination && isWithin(path, copy.destination);
    const keep = all.filter(isInside);
    const twin = copies.find((other) => other !== copy && other.destination === copy.destination);
    if (twin !== undefined)
      throw new TaskOrgError(
        'refused',
        `${copy.label} and ${twin.label} are one directory here, and two in the cluster`,
      );
    return { ...copy, keep };
  });
}
