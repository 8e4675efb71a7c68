import {
  closeSync,
  existsSync,
  mkdirSync,
  openSync,
  readdirSync,
  rmdirSync,
  rmSync,
  symlinkSync,
  truncateSync,
  writeFileSync,
} from 'node:fs';
import { createRequire } from 'node:module';
import { basename, join } from 'node:path';
import { readMounts } from '#adapters/host/mounts.ts';
import { readText } from '#adapters/host/sysfs.ts';
import { pollUntil } from '#driver/retry.ts';
import { mustRun } from './command.ts';
import { labEnv } from './requirements.ts';
import { HostLabError } from './types.ts';

/** Images are sparse files. */
const DISK_BYTES = 32 * 1024 ** 3;
const RELEASE_TIMEOUT_MS = 20_000;
/** The shutdown request of ext4, XFS and btrfs, and its flag for writing neither data nor journal. */
const FS_IOC_SHUTDOWN = 0x8004_587d;
const NO_LOG_FLUSH = 2;

export interface DiskFormat {
  readonly fileSystem: string;
  readonly mkfs: readonly string[];
  /** For `mount -o`. */
  readonly options: string;
}
export const EXT4: DiskFormat = {
  fileSystem: 'ext4',
  mkfs: ['mkfs.ext4', '-qF', '-E', 'lazy_itable_init=1,lazy_journal_init=1'],
  options: 'noinit_itable',
};
/** Whether Docker's directory and the peer's are on one file system or on two. */
export type DiskLayout = 'one' | 'two';

const FILLER = 'filler';
/** Extends the file $0 in ever smaller steps, until not one block fits. */
const FILL_SCRIPT = `command -v fallocate; touch "$0"; step=${DISK_BYTES}
while [ $step -ge 4096 ]; do fallocate -o $(stat -c %s "$0") -l $step "$0" || step=$((step / 2)); done`;
const PEER_DIRS = ['home', 'cow'];
const ENGINE_DIRS = ['docker', 'containerd'];

export interface Disk {
  readonly image: string;
  readonly mountPoint: string;
  /** The host's directories on this disk. Each has a symbolic link beside the mount point. */
  readonly dirs: readonly string[];
}

export const run = (...argv: string[]): Promise<string> => mustRun(argv, { env: labEnv() });

/**
 * The hosts' disks: file systems in image files on loop devices. They are mounted in this process's mount namespace,
 * also while their host is down, so that tests can read them.
 */
export class LabDisks {
  readonly #prefix: string;
  readonly #layout: DiskLayout;
  protected readonly format: DiskFormat = EXT4;
  protected readonly sizeBytes: ((host: number) => number) | undefined;
  readonly #hostDir: (host: number) => string;

  constructor(prefix: string, layout: DiskLayout, hostDir: (host: number) => string) {
    this.#prefix = prefix;
    this.#layout = layout;
    this.#hostDir = hostDir;
  }

  /** Formats and mounts the disks that the host does not have yet. */
  async create(host: number): Promise<void> {
    const dir = this.#hostDir(host);
    mkdirSync(dir, { recursive: true });
    for (const disk of this.disks(host)) {
      if (existsSync(disk.image)) continue;
      writeFileSync(disk.image, '');
      truncateSync(disk.image, this.sizeBytes?.(host) ?? DISK_BYTES);
      await run(...this.format.mkfs, disk.image);
      await this.mount(disk, await attach(disk.image));
      for (const name of disk.dirs) {
        mkdirSync(join(disk.mountPoint, name));
        symlinkSync(join(disk.mountPoint, name), join(dir, name));
      }
    }
    await this.flush(host);
  }

  async flush(host: number): Promise<void> {
    await run('sync', '--file-system', ...this.disks(host).map((disk) => disk.mountPoint));
  }

  /** The space is allocated and not written, so the images stay sparse. */
  async fill(host: number): Promise<void> {
    await this.flush(host);
    for (const { mountPoint } of this.disks(host)) await run('sh', '-ec', FILL_SCRIPT, join(mountPoint, FILLER));
  }

  async free(host: number): Promise<void> {
    for (const { mountPoint } of this.disks(host)) rmSync(join(mountPoint, FILLER), { force: true });
    // Freed blocks become available when the journal is committed.
    await this.flush(host);
  }

  /** A plain read-only remount is refused while files are open for writing. */
  async makeReadOnly(host: number): Promise<void> {
    for (const { mountPoint } of this.disks(host)) {
      const device = readMounts().find(({ point }) => point === mountPoint)?.source;
      if (!device?.startsWith('/dev/loop')) throw new HostLabError('failed', `${mountPoint} is not mounted`);
      await run('mount', '-o', 'remount,errors=remount-ro', mountPoint);
      writeFileSync(join('/sys/fs/ext4', basename(device), 'trigger_fs_error'), 'injected fault');
    }
  }

  /** Nothing more is written to the host's disks: what is only in the page cache is lost. */
  powerOff(host: number): void {
    const koffi = createRequire(import.meta.url)('koffi') as typeof import('koffi');
    const ioctl = koffi.load(null).func('int ioctl(int, unsigned long, void *)');
    for (const { mountPoint } of this.disks(host)) {
      const fd = openSync(mountPoint, 'r');
      const errno = ioctl(fd, FS_IOC_SHUTDOWN, Uint32Array.of(NO_LOG_FLUSH)) < 0 ? koffi.errno() : 0;
      closeSync(fd);
      if (errno !== 0)
        throw new HostLabError(
          'failed',
          `this kernel cannot shut down ${this.format.fileSystem} at ${mountPoint} (errno ${errno}): choose another file system`,
        );
    }
  }

  /** After `powerOff`, once the host's processes are gone: replays the journals, under other device numbers. */
  async recover(host: number): Promise<void> {
    await Promise.all(this.disks(host).map((disk) => this.remount(disk)));
  }

  protected async remount(disk: Disk): Promise<void> {
    const old = loopDevices().filter((loop) => loop.name === basename(disk.image));
    // Attached while the old device still exists, so that it gets another number.
    const device = await attach(disk.image);
    for (const loop of old) await release(loop);
    await this.mount(disk, device);
  }

  protected async mount(disk: Disk, device: string): Promise<void> {
    const { fileSystem, options } = this.format;
    mkdirSync(disk.mountPoint, { recursive: true });
    await run('mount', '-t', fileSystem, '-o', options, device, disk.mountPoint);
    // A device in use is only marked: the kernel detaches it when the file system is unmounted.
    await run('losetup', '--detach', device);
  }

  protected disks(host: number): Disk[] {
    const groups =
      this.#layout === 'one' ? { disk: [...PEER_DIRS, ...ENGINE_DIRS] } : { disk: PEER_DIRS, disk2: ENGINE_DIRS };
    return Object.entries(groups).map(([name, dirs]) => ({
      image: join(this.#hostDir(host), `taskorg-${this.#prefix}-${host}-${name}.img`),
      mountPoint: join(this.#hostDir(host), name),
      dirs,
    }));
  }
}

/** Unmounts and detaches the disks of one host or of all, also those that an earlier run left in another directory. */
export async function removeDisks(prefix: string, host?: number): Promise<void> {
  const ours = new RegExp(`^taskorg-${prefix}-${host ?? '\\d+'}-disk2?\\.img$`);
  for (const { source, point } of readMounts()) if (ours.test(source)) await unmount(point);
  const loops = loopDevices().filter((loop) => ours.test(loop.name));
  // Somebody may still have a file open. The kernel then detaches the device when it is closed.
  await Promise.all(loops.map((loop) => detach(loop)));
  for (const loop of loops) rmSync(loop.image, { force: true });
}

export interface LoopDevice {
  readonly device: string;
  readonly image: string;
  readonly name: string;
  /** Changes whenever the device is attached or detached. */
  readonly sequence: string;
}

export async function attach(image: string): Promise<string> {
  return (await run('losetup', '--find', '--show', image)).trim();
}

async function detach(loop: LoopDevice): Promise<void> {
  const targets = readMounts().filter(({ source }) => source === loop.device);
  if (loopAttribute(loop.device, 'loop/autoclear') === '0') await run('losetup', '--detach', loop.device);
  for (const { point } of targets) await unmount(point);
}

/** Resolves when the old file system is gone from the kernel: two at once on one image would damage it. */
export async function release(loop: LoopDevice): Promise<void> {
  await detach(loop);
  const isFree = () =>
    !loopDevices().some(({ device, sequence }) => device === loop.device && sequence === loop.sequence);
  if (!(await pollUntil(isFree, { everyMs: 5, timeoutMs: RELEASE_TIMEOUT_MS })))
    throw new HostLabError(
      'failed',
      `${loop.device} (${loop.image}) is still in use: close the files that are open on a host's disk before its power cut`,
    );
}

/** Mount namespaces created since the mount have a copy of it. Removing the directory unmounts those too. */
export async function unmount(mountPoint: string): Promise<void> {
  await run('umount', '--lazy', mountPoint);
  rmdirSync(mountPoint);
}

export function loopDevices(): LoopDevice[] {
  return readdirSync('/sys/block')
    .filter((name) => name.startsWith('loop'))
    .flatMap((name) => {
      const device = `/dev/${name}`;
      const image = loopAttribute(device, 'loop/backing_file').replace(/ \(deleted\)$/, '');
      return image === '' ? [] : [{ device, image, name: basename(image), sequence: loopAttribute(device, 'diskseq') }];
    });
}

/** Empty when the device is not attached. */
const loopAttribute = (device: string, attribute: string): string =>
  readText(join('/sys/block', basename(device), attribute), 'utf8') ?? '';
