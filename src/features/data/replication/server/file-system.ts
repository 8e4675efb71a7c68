import { spawn } from 'node:child_process';
import { statfsSync } from 'node:fs';
import { readdir, rm } from 'node:fs/promises';
import { basename, join } from 'node:path';
import { createInterface } from 'node:readline';
import { text } from 'node:stream/consumers';
import { setTimeout as delay } from 'node:timers/promises';
import { type MountEntry, readMounts } from '#adapters/host/mounts.ts';
import { readText } from '#adapters/host/sysfs.ts';
import { tryProgram } from '#adapters/process/run-program.ts';
import { MAX_VOLUME_BYTES, MIN_VOLUME_BYTES, SIZE_SLACK_BYTES } from '#model/task-replication.ts';
import type { VolumeStatus } from '#model/volume-status.ts';
import { CAP_SYS_RESOURCE, hasCapability, SYSTEM_PATH } from '../requirements.ts';
import { blocksFor, GROUP_INODES, groupsOf, INODE_BYTES, sizeBytesOf } from './block-groups.ts';

// The loop device and the ext4 file system on it. Everything that waits for the device runs in a child process: a thread that
// waits for its own server could not be killed, and would keep the FUSE connection open for ever.

const BLOCK_BYTES = 4096;
export const SECTOR_BYTES = 512;
/** `s_state` of the superblock, and EXT4_ERROR_FS. */
const [STATE_OFFSET, STATE_ERRORS] = [1024 + 0x3a, 2];
const KEPT_UNDO_FILES = 5;
const IDLE_POLL_MS = 10;
/** Limit on the blocks that are looked up at once. */
const LOCATED_BLOCKS = 2048;
const ENV = { PATH: SYSTEM_PATH, LC_ALL: 'C' };
/** Named one by one, so that every supported kernel and e2fsprogs can use what any other made. */
const FEATURES =
  'none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,sparse_super,large_file,huge_file,dir_nlink,extra_isize,metadata_csum';
/** The journal's MiB, from a size in MiB on. The default for a large file system is 1 GiB, which would be allocated on every copy. */
const JOURNALS = [
  [4096, 128],
  [2048, 64],
  [1024, 32],
  [128, 16],
  [0, 4],
] as const;
/**
 * The groups whose bitmaps and inode tables lie together. With the default of 16, formatting a volume of 256 GiB writes to 150 extents,
 * and each costs a durable mark and a comparison on every copy. With this number it writes to 25.
 */
const FLEX_GROUPS = 256;
/**
 * The device is marked to be released with its last user, and held open until standard input ends. Without the `stat`, most kernels
 * do not ask for the file's size, and make a device of size zero.
 */
const ATTACH = `stat "$0" >/dev/null || exit
d=$(losetup --find --show --sector-size ${SECTOR_BYTES} --direct-io=on "$0") || exit
exec 3<"$d"; losetup --detach "$d"; echo "$d"; read _`;

/** Resolves with the program's output as a byte string. Rejects with its error output if it exits with more than `highestCode`. */
async function runForCode(
  program: string,
  args: readonly string[],
  highestCode: number,
  kill?: AbortSignal,
): Promise<[string, number]> {
  const { stdout, stderr, exitCode, failure } = await tryProgram([program, ...args], {
    env: ENV,
    cwd: '/',
    encoding: 'latin1',
    // The `signal` option would return before the program has ended.
    onSpawn: (child) => kill?.addEventListener('abort', () => child.kill('SIGKILL')),
  });
  if (exitCode !== undefined && exitCode <= highestCode) return [stdout, exitCode];
  const output = `${stderr} ${stdout}`.replaceAll(/\s+/g, ' ').trim().slice(0, 300);
  throw new Error(`${program} failed: ${output || failure?.error.message}`);
}

export const run = async (program: string, args: readonly string[]): Promise<string> =>
  (await runForCode(program, args, 0))[0];

/** Gives `work` a loop device for the file. It is released when `work` has ended and nothing has it mounted. */
export async function withLoopDevice(file: string, work: (device: string) => Promise<void>): Promise<void> {
  const child = spawn('sh', ['-c', ATTACH, file], { env: ENV, cwd: '/' });
  child.on('error', () => {}).stdin.on('error', () => {});
  try {
    const errors = text(child.stderr);
    const { value: device } = await createInterface({ input: child.stdout })[Symbol.asyncIterator]().next();
    if (device === undefined) throw new Error(`no loop device: ${(await errors).trim()}`);
    await work(device);
  } finally {
    child.stdin.end();
  }
}

/** During `work`, the kernel reads only the pages that a program asks for. */
export async function withoutReadahead(device: string, work: () => Promise<void>): Promise<void> {
  const sectors = (await run('blockdev', ['--getra', device])).trim();
  // Earlier readahead leaves groups of pages in the cache that are only read together. They cannot be dropped while they are being read.
  while (/[1-9]/.test(readText(`/sys/block/${basename(device)}/inflight`) ?? '')) await delay(IDLE_POLL_MS);
  try {
    await run('blockdev', ['--setra', '0', '--flushbufs', device]);
    await work();
  } finally {
    await run('blockdev', ['--setra', sectors, device]);
  }
}

export type Usage = Readonly<Pick<VolumeStatus, 'sizeBytes' | 'usedBytes'>>;

/** Without a limit, the volume may take the whole disk. Its image is sparse. */
export function wantedBytes(limit: number | null, dataDir: string): number {
  const { blocks, bsize } = statfsSync(dataDir);
  return Math.max(MIN_VOLUME_BYTES, Math.min(MAX_VOLUME_BYTES, limit ?? blocks * bsize));
}

/** A raised limit applies at once. Otherwise a volume that has moved to a larger disk grows when it is half full. */
export function shouldGrow({ sizeBytes, usedBytes }: Usage, limit: number | null, wanted: number): boolean {
  return wanted - sizeBytes > SIZE_SLACK_BYTES && (limit !== null || usedBytes > sizeBytes / 2);
}

export const canGrowMounted = (): boolean => hasCapability(CAP_SYS_RESOURCE);

/** The device must read as zeros. */
export async function format(device: string, bytes: number): Promise<void> {
  const journal = ['-J', `size=${JOURNALS.find(([mib]) => bytes >= mib * 1024 ** 2)?.[1]}`];
  const blocks = blocksFor(bytes, GROUP_INODES);
  const inodes = ['-I', String(INODE_BYTES), '-N', String(groupsOf(blocks) * GROUP_INODES)];
  const layout = [
    '-b',
    String(BLOCK_BYTES),
    ...inodes,
    '-G',
    String(FLEX_GROUPS),
    '-m',
    '0',
    '-O',
    FEATURES,
    ...journal,
  ];
  const lazy = ['-E', 'nodiscard,lazy_itable_init=1,lazy_journal_init=1'];
  await run('mkfs.ext4', ['-q', '-F', ...layout, ...lazy, device, String(blocks)]);
}

/** Takes the first block. Replaying the journal can restore a superblock from before the error, and e2fsck then checks nothing. */
export const hasRecordedErrors = (block: Buffer): boolean => (block.readUInt16LE(STATE_OFFSET) & STATE_ERRORS) !== 0;

const undoFilesIn = async (dir: string): Promise<string[]> =>
  (await readdir(dir)).filter((name) => name.endsWith('.e2undo')).sort();

/**
 * Replays the journal, and makes the repairs that are safe if errors were recorded. After repairs it resolves with a file in `dir` from
 * which `e2undo` reverts them. If the file system needs more than that, it is left as it was.
 */
export async function check(
  device: string,
  dir: string,
  isFull = false,
  kill?: AbortSignal,
): Promise<string | undefined> {
  const undo = join(dir, `e2fsck-${new Date().toISOString().replaceAll(/[-:.]/g, '')}.e2undo`);
  let isKept = true;
  try {
    // Exit codes 1 and 2 mean "repaired". A forced check also makes small repairs that it does not count.
    const [output, code] = await runForCode('e2fsck', [isFull ? '-fp' : '-p', '-z', undo, device], 2, kill);
    isKept = code > 0 || isFull || output.includes('check forced');
    return isKept ? undo : undefined;
  } catch (error) {
    // The undo file of a killed check may lack blocks. The next check continues, as after a crash.
    if (kill?.aborted) isKept = isFull;
    else
      isKept = await run('e2undo', [undo, device]).then(
        () => false,
        () => true,
      );
    throw error;
  } finally {
    if (!isKept) await rm(undo, { force: true });
    else for (const name of (await undoFilesIn(dir)).slice(0, -KEPT_UNDO_FILES)) await rm(join(dir, name));
  }
}

/** The paths of the files and directories that have these blocks, as byte strings. */
export async function filesAt(device: string, blocks: readonly number[]): Promise<string[]> {
  const ask = async (request: string): Promise<string[]> =>
    [...(await run('debugfs', ['-c', '-R', request, device])).matchAll(/^\d+\t(.+)$/gm)].map((row) => row[1] ?? '');
  const owners = await ask(`icheck ${blocks.slice(0, LOCATED_BLOCKS).join(' ')}`);
  const inodes = new Set(owners.filter((inode) => /^\d+$/.test(inode)));
  const paths = inodes.size === 0 ? [] : await ask(`ncheck ${[...inodes].join(' ')}`);
  return paths.map((path) => path.replace(/^\/\//, '/'));
}

export async function layoutOf(device: string): Promise<Record<'blocks' | 'freeBlocks' | 'groupInodes', number>> {
  const header = await run('dumpe2fs', ['-h', device]);
  const field = (name: string): number => Number(new RegExp(`^${name}:\\s+(\\d+)$`, 'm').exec(header)?.[1] ?? 0);
  return { blocks: field('Block count'), freeBlocks: field('Free blocks'), groupInodes: field('Inodes per group') };
}

export async function usageOf(device: string): Promise<Usage> {
  const { blocks, freeBlocks, groupInodes } = await layoutOf(device);
  const sizeBytes = sizeBytesOf(blocks, groupInodes);
  return { sizeBytes, usedBytes: sizeBytes - freeBlocks * BLOCK_BYTES };
}

export const grow = async (device: string, bytes: number): Promise<string> =>
  await run('resize2fs', [device, String(blocksFor(bytes, (await layoutOf(device)).groupInodes))]);

export const mount = (device: string, dir: string): Promise<string> =>
  run('mount', ['-t', 'ext4', '-o', 'discard,noinit_itable,errors=remount-ro', device, dir]);

/** Applies to every mount of the file system. Rejects while a file is open for writing. */
export const makeReadOnly = (dir: string): Promise<string> =>
  run('mount', ['--no-canonicalize', '-o', 'remount,ro', dir]);

export const unmount = (dir: string, isLazy: boolean): Promise<string> =>
  run('umount', ['--no-canonicalize', ...(isLazy ? ['--lazy'] : []), dir]);

export const flush = (dir: string): Promise<string> => run('sync', ['-f', dir]);

/** The mount points below `dir`, which must be a real path. */
export const mountsBelow = (dir: string): Set<string> =>
  new Set(readMounts().flatMap(({ point }) => (point.startsWith(`${dir}/`) ? [point] : [])));

export const deviceAt = (dir: string): string => readMounts().find(({ point }) => point === dir)?.source ?? '';

/** Kernels differ in how they show that an error has made a file system read-only, and some do not. All count the error. */
export function whyStopped(dir: string, table: readonly MountEntry[]): 'errors' | 'read-only' | undefined {
  const { source = '', options = [] } = table.find(({ point }) => point === dir) ?? {};
  const errors = Number(readText(`/sys/fs/ext4/${basename(source)}/errors_count`) ?? 0);
  if (errors > 0 || options.includes('emergency_ro') || options.includes('shutdown')) return 'errors';
  return options.includes('ro') ? 'read-only' : undefined;
}
