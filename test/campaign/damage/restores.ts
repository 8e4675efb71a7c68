import { fsyncSync, readdirSync, writeSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { runCommand } from '#chaos/scenario/hosts/command.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { createRng, type Rng } from '#model/random.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { interruptible } from '../power-cuts/campaign.ts';
import { hostOf, Site } from '../power-cuts/site.ts';
import type { ClusterOptions } from '../replication/cluster.ts';
import { withFile } from '../replication/images.ts';
import { BLOCK_BYTES } from './oracle.ts';

// Damages a file below its file system where no other copy can repair it, restores it as an owner would, and reads it in the container.

const WAIT_MS = 240_000;
const POLL_MS = 250;
/** A sparse file gives each task a size at which its start reads nothing. A restore of `large` reads it only with --verify. */
const TASKS = {
  plain: { sparseMib: 300, fields: {} },
  large: { sparseMib: 1100, fields: {} },
  replicated: { sparseMib: 300, fields: { replication: { size: '512MiB' } } },
} as const;
type Task = keyof typeof TASKS;
const FILES = { note: 900, photo: 300_001, film: 5_000_000 } as const;
const WAYS = ['file', 'folder', 'task'] as const;
/** Of the damage. While the page cache has the good bytes, it hides the damage from whoever trusts it. */
const STATES = ['noticed', 'still cached', 'met by a backup'] as const;
/** The first nine rounds have each pair of task, way and state. All 27 have every combination. */
const ROUNDS = [0, 1, 2].flatMap((turn) =>
  WAYS.flatMap((way, i) =>
    (Object.keys(TASKS) as Task[]).map((task, j) => ({ task, way, state: STATES[(turn + i + j) % 3] })),
  ),
);
export const RESTORE_ROUNDS = ROUNDS.length;

export interface RestoreOptions extends Omit<ClusterOptions, 'tasks'> {
  readonly rounds: number;
  readonly from: number;
  readonly keep: boolean;
  readonly log: (message: string) => void;
}

export interface RestoreReport {
  /** A line for each round that passed. */
  readonly rounds: readonly string[];
  readonly failure?: string;
}

interface Running {
  readonly host: number;
  readonly container: string;
  /** The hosts with a copy of its replicated volume. */
  readonly copies: readonly number[];
}

class Owner {
  readonly #site: Site;
  readonly #signal: AbortSignal;

  constructor(site: Site, signal: AbortSignal) {
    this.#site = site;
    this.#signal = signal;
  }

  #until<T>(what: string, ask: () => Promise<T | false>): Promise<T> {
    return until<T>(what, WAIT_MS, ask, POLL_MS, () => this.#signal.aborted);
  }

  async #command(...args: string[]): Promise<string> {
    const program = [process.execPath, join(dirname(peerProgram()), 'task-org.js')];
    const dataDir = ['--data-dir', peerDataDir(this.#site.lab, 1)];
    const { code, stdout, stderr } = await runCommand([...program, ...dataDir, ...args], { timeoutMs: WAIT_MS });
    if (code !== 0) throw new Error(`task-org ${args.join(' ')} exits with ${code}: ${stdout}${stderr}`);
    return stdout + stderr;
  }

  #running(task: Task): Promise<Running> {
    return this.#until(`${task} runs with all its copies`, async () => {
      const [slot] = (await this.#site.peer().request<TaskView>('GET', `/v1/tasks/${task}`)).slots;
      const [container, ...others] = await this.#site.containers(task);
      const isInSync = task !== 'replicated' || slot?.replication?.state === 'in-sync';
      if (slot?.state !== 'running' || !isInSync || !container || others.length > 0)
        throw new Error(JSON.stringify(slot));
      return { host: container.host, container: container.id, copies: slot.replication?.inSync.map(hostOf) ?? [] };
    });
  }

  /** A backup may have paused the container. */
  #inside({ host, container }: Running, script: string): Promise<string> {
    return this.#until(script, () => this.#site.lab.run(host, ['docker', 'exec', container, 'sh', '-c', script]));
  }

  /** Runs a script on the host, with `$album` as the container's folder. */
  #beside({ host, container }: Running, script: string): Promise<string> {
    const album = `album=/proc/$(docker inspect -f '{{.State.Pid}}' ${container})/root/data/album`;
    return this.#site.lab.run(host, ['sh', '-ec', `${album}; ${script}`]);
  }

  /** The checksums of the files on the disk, or the errors of reading them. */
  async #read(at: Running): Promise<string> {
    await this.#beside(at, 'for file in "$album"/*; do dd if="$file" iflag=nocache count=0 status=none; done');
    return await this.#inside(at, 'cd /data/album; md5sum * 2>&1; echo read');
  }

  async deploy(task: Task): Promise<void> {
    const { sparseMib, fields } = TASKS[task];
    const command = ['sleep', '999999'];
    const document = { name: task, image: BUSYBOX_IMAGE, command, volumes: ['data:/data'], stopGrace: '1s', ...fields };
    // Refused until the peers have agreed on the cluster's version.
    await this.#until(`${task} is accepted`, () => this.#site.fleet.submit(document).then(() => true));
    const files = Object.entries(FILES).map(([name, bytes]) => `head -c ${bytes} /dev/urandom >album/${name}`);
    const sparse = `dd if=/dev/null of=sparse bs=1M seek=${sparseMib}`;
    await this.#inside(
      await this.#running(task),
      `set -e; cd /data; mkdir -p album; ${sparse}; ${files.join('; ')}; echo done`,
    );
  }

  /** Overwrites some bytes in the host's disk, or in every copy of the volume. */
  async #damage(at: Running, file: string, block: number): Promise<void> {
    const { lab } = this.#site;
    const extents = await this.#beside(at, `filefrag -s -b${BLOCK_BYTES} -e "$album/${file}"`);
    const [, first = '', , physical] =
      [...extents.matchAll(/^ *\d+: *(\d+)\.\. *(\d+): *(\d+)\.\./gm)].find(([, , last]) => block <= Number(last)) ??
      [];
    if (physical === undefined) throw new Error(`${file} has no block ${block}: ${extents}`);
    const inside = (dir: string, pattern: RegExp): string[] =>
      readdirSync(dir).flatMap((name) => (pattern.test(name) ? join(dir, name) : []));
    const copies = at.copies.flatMap((host) => inside(join(peerDataDir(lab, host), 'replicated'), /^[0-9a-f]{32}$/));
    const images =
      at.copies.length > 0
        ? copies.map((copy) => join(copy, 'image'))
        : inside(dirname(lab.paths(at.host).home), /disk2\.img$/);
    const overwrite = (fd: number): void => {
      writeSync(fd, 'damaged', (Number(physical) + block - Number(first)) * BLOCK_BYTES);
      fsyncSync(fd);
    };
    for (const image of images) withFile(image, overwrite, 'r+');
  }

  async play({ task, way, state }: (typeof ROUNDS)[number], rng: Rng): Promise<string> {
    const before = await this.#running(task);
    const good = await this.#read(before);
    // The second backup finds every file's times old enough to trust them.
    for (const _ of [1, 2]) await this.#command('backup', 'now', task);
    const [backup = ''] = (await this.#command('backup', 'ls', '-q', task)).split('\n');
    const [file, bytes] = rng.pick(Object.entries(FILES)) as [string, number];
    const lastBlock = Math.floor(bytes / BLOCK_BYTES);
    const block = rng.pick([0, rng.int(0, lastBlock), lastBlock]) as number;
    await this.#damage(before, file, block);
    if (state !== 'still cached' && (await this.#read(before)) === good) throw new Error(`${file} is undamaged`);
    if (state === 'met by a backup') {
      // A new ctime makes the backup read the file. It then has the damage too, or fails in a replicated volume.
      await this.#inside(before, `chmod u+r /data/album/${file}; echo done`);
      await this.#command('backup', 'now', task).catch(() => {});
    }
    const what = { file: `${task}:/data/album/${file}`, folder: `${task}:/data/album`, task }[way];
    const restore = (...flags: string[]) => this.#command('restore', what, '--backup', backup, ...flags);
    const needsFlag = way === 'task' && task === 'large';
    if (way === 'task' && (await restore('--dry-run')).includes('--verify') !== needsFlag)
      throw new Error('the plan is wrong about what it takes on trust');
    const said = await restore('--yes', ...(needsFlag ? ['--verify'] : []));
    const found = await this.#read(await this.#running(task));
    const note = `block ${block} of ${file}, ${state}`;
    if (found !== good) throw new Error(`${note}: expected\n${good}found\n${found}after\n${said}`);
    return note;
  }
}

/** Runs the rounds on hosts of its own. Throws when it cannot get as far as the first. */
export function runRestores({ dir, prefix, subnet, seed, log, ...options }: RestoreOptions): Promise<RestoreReport> {
  return interruptible(async (signal) => {
    const site = new Site({ dir: join(dir, prefix), prefix, subnet });
    const owner = new Owner(site, signal);
    const rounds: string[] = [];
    try {
      await site.up([busyboxImage()]);
      await Promise.all((Object.keys(TASKS) as Task[]).map((task) => owner.deploy(task)));
      for (let number = options.from; number <= options.rounds; number++) {
        const round = ROUNDS[(number - 1) % ROUNDS.length] as (typeof ROUNDS)[number];
        const title = `round ${number} (${round.task}, restore of the ${round.way})`;
        try {
          rounds.push(`${title}: ${await owner.play(round, createRng(`${seed} ${number}`))}`);
          log(rounds.at(-1) as string);
        } catch (error) {
          return { rounds, failure: `${title}: ${error}; the logs are in ${await site.saveEvidence(dir, seed)}` };
        }
      }
      return { rounds };
    } finally {
      site.fleet.close();
      if (!options.keep) await site.down();
    }
  });
}
