import { readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { runCommand } from '#chaos/scenario/hosts/command.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { createRng, type Rng } from '#model/random.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { fixturePath } from '#test/fixtures/failing-file.ts';
import { interruptible } from '../power-cuts/campaign.ts';
import { HOSTS, hostOf, Site } from '../power-cuts/site.ts';
import type { ClusterOptions } from '../replication/cluster.ts';

// Cuts the power under overwrites, mapped writes and renames, and compares the next backup with the volume.

const TASK = 'library';
const WAIT_MS = 240_000;
const POLL_MS = 100;
const WRITING_MS = [500, 5000] as const;
const WRITER = ['python3', fixturePath('library-writer.py')];

/** `twice` cuts the successor's power too, before it has taken a backup. */
const KINDS = ['primary', 'site', 'primary', 'twice', 'both-copies'] as const;
type Kind = (typeof KINDS)[number];

export interface BackupCutOptions extends Omit<ClusterOptions, 'tasks'> {
  readonly rounds: number;
  readonly keep: boolean;
  readonly log: (message: string) => void;
}

export interface BackupCutReport {
  /** Those that passed. `hidden` counts the files whose content had changed although their inode and times had not. */
  readonly rounds: readonly { readonly kind: Kind; readonly changed: number; readonly hidden: number }[];
  readonly cuts: number;
  /** The paths at which the failed round's backup differed from the volume. */
  readonly differing: readonly string[];
  readonly failure?: string;
}

type Listing = Record<string, { readonly content: string; readonly times?: string }>;

interface Running {
  readonly host: number;
  readonly container: string;
  readonly copies: readonly number[];
}

const differences = (a: Listing, b: Listing): string[] =>
  Object.keys({ ...a, ...b }).filter((path) => a[path]?.content !== b[path]?.content);

class Library {
  readonly #site: Site;
  readonly #signal: AbortSignal;

  constructor(site: Site, signal: AbortSignal) {
    this.#site = site;
    this.#signal = signal;
  }

  #until<T>(what: string, ask: () => Promise<T | false> | T | false): Promise<T> {
    return until<T>(what, WAIT_MS, ask, POLL_MS, () => this.#signal.aborted);
  }

  /** `pipe` follows the command in a shell. */
  async #command(args: readonly string[], pipe = ''): Promise<string> {
    const program = [process.execPath, join(dirname(peerProgram()), 'task-org.js')];
    const command = [...program, '--data-dir', peerDataDir(this.#site.lab, 1), ...args];
    const shell = ['bash', '-o', 'pipefail', '-c', `"$@" ${pipe}`, '-'];
    const { code, stdout, stderr } = await runCommand([...shell, ...command], { timeoutMs: WAIT_MS });
    if (code !== 0) throw new Error(`task-org ${args.join(' ')} exits with ${code}: ${stderr}`);
    return stdout;
  }

  /** With `before`, it waits for another container, and not for the other copy. */
  #running(before?: Running): Promise<Running> {
    return this.#until(`${TASK} runs`, async () => {
      const [slot] = (await this.#site.peer().request<TaskView>('GET', `/v1/tasks/${TASK}`, undefined, 3000)).slots;
      const [found, ...others] = await this.#site.containers(TASK);
      const isReady = before ? found?.id !== before.container : slot?.replication?.state === 'in-sync';
      if (slot?.state !== 'running' || !isReady || found?.host !== hostOf(slot.node ?? '') || others.length > 0)
        throw new Error(JSON.stringify(slot));
      return { host: found.host, container: found.id, copies: slot.replication?.inSync.map(hostOf) ?? [] };
    });
  }

  /** The writer's command line on the host, for the container's volume. */
  #writer({ container }: Running, action: string, ...args: string[]): string[] {
    const volume = `/proc/$(docker inspect -f '{{.State.Pid}}' ${container})/root/data`;
    return ['sh', '-ec', `exec ${WRITER.join(' ')} ${action} ${volume} "$@"`, '-', ...args];
  }

  async listVolume(): Promise<Listing> {
    const at = await this.#running();
    return JSON.parse(await this.#site.lab.run(at.host, this.#writer(at, 'list'), { timeoutMs: WAIT_MS }));
  }

  async deploy(): Promise<void> {
    const document = {
      ...{ name: TASK, image: BUSYBOX_IMAGE, command: ['sleep', '999999'], volumes: ['data:/data'], stopGrace: '1s' },
      ...{ replication: { size: '1GiB' }, backup: { every: '2s' } },
    };
    // Refused until the peers have agreed on the cluster's version.
    await this.#until(`${TASK} is accepted`, () => this.#site.fleet.submit(document).then(() => true));
    const at = await this.#running();
    await this.#site.lab.run(at.host, this.#writer(at, 'fill'), { timeoutMs: WAIT_MS });
    await this.#backUp();
  }

  /** Returns the newest backup's id. */
  #backUp(): Promise<string> {
    return this.#until('a backup succeeds', async () => {
      const said = await this.#command(['backup', 'now', TASK]);
      return /^\S+ (\w+),/.exec(said)?.[1] ?? Promise.reject(new Error(said));
    });
  }

  async cutUnderWrites(kind: Kind, rng: Rng): Promise<void> {
    const site = this.#site;
    const at = await this.#running();
    const seed = String(rng.int(0, 1e9));
    const writer = await site.lab.spawn(at.host, `writer-${seed}`, this.#writer(at, 'write', seed));
    const said = (): string => readFileSync(writer.logFile, 'utf8').trim();
    await this.#until('the writer has begun', () => said() !== '');
    await delay(rng.int(...WRITING_MS));
    await site.powerOff(kind === 'site' ? HOSTS : kind === 'both-copies' ? at.copies : [at.host]);
    if (said() !== 'writing') throw new Error(`the writer failed: ${said()}`);
    if (kind === 'site' || kind === 'both-copies') await site.powerOn();
    const successor = await this.#running(at);
    if (kind === 'twice') await site.powerOff([successor.host]);
    await site.powerOn();
  }

  /** Nothing writes after a cut, so every backup that began since must equal the volume. Returns the paths at which one does not. */
  async compareBackups(volume: Listing, cutAt: number): Promise<string[]> {
    const newest = await this.#backUp();
    await this.#site.noteBackups();
    const ids = this.#site.backups.filter(({ startedAt }) => startedAt > cutAt).map(({ id }) => id);
    const differing: string[] = [];
    for (const id of new Set([...ids, newest])) {
      const listed = await this.#command(['volume', 'export', TASK, '--backup', id], `| ${WRITER.join(' ')} list-tar`);
      differing.push(...differences(volume, JSON.parse(listed)));
    }
    return differing;
  }
}

/** Runs the rounds on hosts of its own. Throws when it cannot get as far as the first. */
export function runBackupCuts({
  dir,
  prefix,
  subnet,
  seed,
  log,
  ...options
}: BackupCutOptions): Promise<BackupCutReport> {
  return interruptible(async (signal) => {
    const site = new Site({ dir: join(dir, prefix), prefix, subnet });
    const library = new Library(site, signal);
    const rounds: BackupCutReport['rounds'][number][] = [];
    let differing: string[] = [];
    try {
      await site.up([busyboxImage()]);
      await library.deploy();
      let before = await library.listVolume();
      for (let number = 1; number <= options.rounds; number++) {
        const kind = KINDS[(number - 1) % KINDS.length] as Kind;
        try {
          const cuts = site.cuts.length;
          await library.cutUnderWrites(kind, createRng(`${seed} ${number}`));
          const volume = await library.listVolume();
          differing = await library.compareBackups(volume, site.cuts[cuts]?.at as number);
          if (differing.length > 0) throw new Error(`the backup differs at ${differing.slice(0, 5).join(', ')}`);
          const changed = differences(before, volume);
          const hidden = changed.filter((path) => before[path]?.times === volume[path]?.times).length;
          rounds.push({ kind, changed: changed.length, hidden });
          log(`round ${number} (${kind}): the backup has all ${changed.length} changes, ${hidden} under old times`);
          before = volume;
        } catch (error) {
          const failure = `round ${number} (${kind}): ${error}; the logs are in ${await site.saveEvidence(dir, seed)}`;
          return { rounds, cuts: site.cuts.length, differing, failure };
        }
      }
      return { rounds, cuts: site.cuts.length, differing };
    } finally {
      site.fleet.close();
      if (!options.keep) await site.down();
    }
  });
}
