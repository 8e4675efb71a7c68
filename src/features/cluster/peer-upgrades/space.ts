import { existsSync, statfsSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname } from 'node:path';
import { PACKAGE_DIR } from '#adapters/host/own-release.ts';
import { runProgram } from '#adapters/process/run-program.ts';
import { ledgerOf, reserveFor } from '#core/space/ledger.ts';
import type { DiskSpace } from '#model/disk-space.ts';
import { TaskOrgError } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import type { SpaceKeeper } from '#storage/blobs/space-keeper.ts';
import type { FeatureContext } from '#features/context.ts';
import { releasesDir } from '#features/cluster/local-install/client.ts';
import type { Format } from '#features/cluster/local-install/model.ts';
import { SPACE_HINT } from './model.ts';

// The disk space that an upgrade needs on this machine. It is estimated before anything is written, and checked again with
// the release's real size before that is unpacked.

const MIB = 2 ** 20;
export const ARCHIVE_BYTES = 64 * MIB;
const UNPACKED_BYTES = 170 * MIB;
/** Files take whole blocks. */
const SLACK_BYTES = 16 * MIB;
/** The empty peer's store and disk reserve. */
const TEST_PEER_BYTES = 48 * MIB;
/** Its package cache, and a new dependency. */
const APT_BYTES = 96 * MIB;

interface Need {
  readonly dir: string;
  readonly bytes: number;
}
type Context = Pick<FeatureContext, 'name' | 'dataDir' | 'settings'>;

/** `archives`: how many copies of the release's file are still to be written, to the blob store and the trial's directory. */
export function needsOf({ dataDir }: Context, format: Format, archives: number, unpacked = UNPACKED_BYTES): Need[] {
  // dpkg keeps the old files until it has written all new ones.
  const forApt = [
    { dir: PACKAGE_DIR, bytes: unpacked + SLACK_BYTES },
    { dir: '/var/cache/apt', bytes: APT_BYTES },
  ];
  return [
    { dir: dataDir, bytes: archives * ARCHIVE_BYTES + SLACK_BYTES },
    { dir: releasesDir(), bytes: unpacked + SLACK_BYTES },
    { dir: tmpdir(), bytes: TEST_PEER_BYTES },
    ...(format === 'deb' ? forApt : []),
  ];
}

export async function unpackedBytes(file: string, format: Format): Promise<number> {
  if (format === 'deb') return 1024 * Number(await runProgram(['dpkg-deb', '-f', file, 'Installed-Size']));
  return Number((await runProgram(['gzip', '-lq', file])).trim().split(/\s+/)[1]);
}

const spaceAt = (dir: string): DiskSpace => (existsSync(dir) ? statfsSync(dir) : spaceAt(dirname(dir)));

/** Device numbers would not do: subvolumes, datasets and overlays have their own, but share their space. */
const mayShareSpace = (a: DiskSpace, b: DiskSpace): boolean => a.blocks === b.blocks || a.bavail === b.bavail;

function byDisk(ctx: Context, needs: readonly Need[], statfs: typeof spaceAt) {
  const measured = needs.map((need) => ({ ...need, disk: statfs(need.dir) }));
  const disks = Map.groupBy(
    measured,
    ({ disk }) => measured.find((one) => mayShareSpace(one.disk, disk))?.disk ?? disk,
  );
  return [...disks].map(([disk, parts]) => {
    const dirs = parts.map(({ dir }) => dir);
    const ledger = ledgerOf(disk, ctx.settings.data.keepFreeBytes);
    // A large setting is meant for the data's disk, and may be more than another disk's size.
    const limit = dirs.includes(ctx.dataDir) ? Number.POSITIVE_INFINITY : reserveFor('upgrade', ledgerOf(disk));
    const kept = Math.min(reserveFor('upgrade', ledger), limit);
    return { dirs, kept, free: ledger.freeBytes, needed: parts.reduce((sum, { bytes }) => sum + bytes, 0) };
  });
}

/** Describes each disk whose reserve the needs would use. Undefined if there is none. `reclaimableBytes` are on the data's disk. */
export function findShortage(
  ctx: Context,
  needs: readonly Need[],
  statfs = spaceAt,
  reclaimableBytes = 0,
): string | undefined {
  const shortages = byDisk(ctx, needs, statfs).flatMap(({ dirs, kept, needed, ...disk }) => {
    const free = disk.free + (dirs.includes(ctx.dataDir) ? reclaimableBytes : 0);
    if (free >= needed + kept) return [];
    const size = (bytes: number): string => formatBytes(Math.ceil(bytes / MIB) * MIB);
    return (
      `${ctx.name} lacks ${size(needed + kept - free)} of space on the disk of ${dirs.join(', ')}: ` +
      `the upgrade needs ${size(needed)}, and ${size(kept)} of the free ${size(free)} are reserved (data.keepFree)`
    );
  });
  return shortages.join('; ') || undefined;
}

/** Makes room on the data's disk, and throws disk_full if a disk still lacks it. */
export async function expectSpace(
  ctx: Context,
  space: Pick<SpaceKeeper, 'makeRoom'>,
  needs: readonly Need[],
  signal: AbortSignal,
): Promise<void> {
  const own = byDisk(ctx, needs, spaceAt).find(({ dirs }) => dirs.includes(ctx.dataDir));
  if (own !== undefined) await space.makeRoom({ use: 'upgrade', bytes: own.needed }, signal);
  const shortage = findShortage(ctx, needs);
  if (shortage) throw new TaskOrgError('disk_full', shortage, { hint: SPACE_HINT });
}
