import { stat } from 'node:fs/promises';
import { posix } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import type Docker from 'dockerode';
import { adoptions } from '#core/state/adoptions.ts';
import type { ClusterState } from '#core/state/types.ts';
import { dataSetOf, newestBackup } from '#model/backups.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { isWithin } from '#model/host-access.ts';
import type { NodeId } from '#model/ids.ts';
import { type CheckResult, FAULT_LIMITS } from '#model/machine-faults.ts';
import { quoteWord } from '#model/shell-words.ts';
import { shortList } from '#model/short-list.ts';
import { SEED_CONTENT } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { type BudgetContext, stepIfDue } from '#services/background-checks.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { mayHangAt } from '#features/applications/host-access/client.ts';
import { isPartOfDatabase } from '#features/data/live-folders/client.ts';
import {
  changesSince,
  type FileChange,
  isCopiedIn,
  isInManifest,
  isSeedOf,
} from '#features/data/project-volumes/client.ts';
import { isAdoptedSeed } from '#features/data/project-volumes/document.ts';
import type { ProjectVolumeService } from '#features/data/project-volumes/service.ts';
import { COMPOSE, isOurs } from '../docker/containers.ts';
import { isRunning, isServiceOf, nameOf } from '../docker/inventory.ts';
import type { ChangeList, OriginalsList } from '../schemas.ts';
import { type Originals, pathsOfContainers, readOriginals, writeOriginals } from './record.ts';
import { liveMounts, readMounts } from '#adapters/host/mounts.ts';

// Notices when Docker's containers of an adopted project run again, or files change that its services no longer see.

/** All folders share this scan rate, so a large folder is scanned less often. A change of its top directory triggers a scan. */
const ENTRIES_PER_SECOND = 50;
/** Beginning a walk costs as much as this many entries. */
const WALK_COST = 20;
const MAX_PAUSE_MS = 6 * 3_600_000;
/** A check waits this long for its walks, which then go on in the background. */
const WAIT_MS = 2000;
/** An edit of copied files is not reported for this long, because an `up` usually follows. */
const EDIT_GRACE_MS = 60_000;
const LIMITS = { quickEntries: 2000, listed: 1000, copiedIn: 1000 };

export interface WatchDeps extends BudgetContext, Pick<ProjectVolumeService, 'seedManifest'> {
  readonly dataDir: string;
  readonly self: NodeId;
  state(): ClusterState;
  listContainers(): Promise<Docker.ContainerInfo[]>;
}

interface Folder extends Readonly<Originals['paths'][number]> {
  readonly stack: string;
  readonly specs: readonly TaskSpec[];
  readonly isEjected: boolean;
  readonly copiedAt: number;
  readonly sinceMs: number;
  readonly copiedIn: NonNullable<Originals['copiedIn']>;
  /** The folder has a seed if `up` delivers its files. */
  readonly seed: string | undefined;
  /** The files that git has delivered to its volume. */
  readonly gitSeed: string | undefined;
}

interface Scan {
  readonly key: string;
  readonly dueAt: number;
  readonly change: FileChange | undefined;
}

export class OriginalsWatch {
  readonly #deps: WatchDeps;
  readonly #closing = new AbortController();
  readonly #scans = new Map<string, Scan>();
  /** By path of a copied folder: the version of its files that was last compared with the deployed ones. */
  readonly #compared = new Map<string, { readonly key: string; readonly isDelivered: boolean }>();
  #scanning: Promise<void> | undefined;

  constructor(deps: WatchDeps) {
    this.#deps = deps;
  }

  stop(): void {
    this.#closing.abort();
  }

  async checkContainers(): Promise<CheckResult> {
    const running = (await this.#deps.listContainers()).filter((info) => isRunning(info) && !isOurs(info));
    const found = (await this.#stacks()).flatMap(({ stack, specs, originals }) =>
      running
        .filter(
          (info) =>
            originals.containers.includes(nameOf(info)) ||
            (isServiceOf(stack, info) && specs.some(({ service }) => service === info.Labels[`${COMPOSE}service`])),
        )
        .map((info) => ({ stack, name: nameOf(info) })),
    );
    const names = found.map(({ name }) => name);
    if (names.length === 0) return 'healthy';
    const words = names.sort().slice(0, 5).join(' ');
    return {
      affects: [],
      cause: `${shortList(names, 1)} of an adopted project ${names.length > 1 ? 'run' : 'runs'} under Docker again, on old data`,
      remedy: `on that machine: docker update --restart=no ${words}; docker stop ${words}`,
      ...this.#concerned(found),
    };
  }

  async checkFolders(): Promise<CheckResult> {
    const folders = await this.#folders();
    this.#scanning ??= this.#scanDue(folders).finally(() => (this.#scanning = undefined));
    await Promise.race([this.#scanning, delay(WAIT_MS, undefined, { ref: false })]);
    const found = folders.flatMap(({ path, stack, seed, sinceMs }) => {
      const { change } = this.#scans.get(path) ?? {};
      const isFresh = seed !== undefined && this.#deps.clock.wall() - (change?.at ?? 0) < EDIT_GRACE_MS;
      return change && change.at > sinceMs && !isFresh ? { stack, path: change.path } : [];
    });
    const [first] = found;
    if (first === undefined) return folders.every(({ path }) => this.#scans.has(path)) ? 'healthy' : 'unknown';
    const stacks = [...new Set(found.map(({ stack }) => stack))].slice(0, 5);
    return {
      affects: [],
      cause: `${first.path}${found.length > 1 ? ' and others' : ''} changed after the adoption, unseen by ${stacks.join(' and ')}`,
      remedy: `on that machine: ${stacks.map((stack) => `sudo task-org adopt --changes ${stack}`).join('; ')}`,
      ...this.#concerned(found),
    };
  }

  /** The folders and volumes whose present files are in the cluster. */
  async list(): Promise<OriginalsList['items']> {
    const live = liveMounts();
    return (await this.#folders()).flatMap(
      ({ stack, path, dockerVolume, seed, copiedAt, sinceMs, copiedIn, isEjected }) =>
        seed || isEjected || live.includes(path)
          ? []
          : { stack, path, copiedAt, sinceMs, copiedIn, ...(dockerVolume && { dockerVolume }) },
    );
  }

  /** Lists the changed files. Without `isAll`, only the first entries of each folder are examined, and the last scan fills in. */
  async changes(stack: string, isAll: boolean, signal: AbortSignal): Promise<ChangeList> {
    const items: ChangeList['items'] = [];
    for (const folder of (await this.#folders()).filter((one) => one.stack === stack)) {
      const walk = { examined: 0, limit: isAll ? Infinity : LIMITS.quickEntries, signal };
      const found = await this.#find(folder, walk, LIMITS.listed);
      const known = walk.examined > walk.limit ? this.#scans.get(folder.path)?.change : undefined;
      if (found.length === 0 && known !== undefined && known.at > folder.sinceMs) found.push(known);
      items.push(...found.map((one) => ({ path: one.path, at: one.at, remedy: remedyFor(folder, one) })));
    }
    return { items: items.slice(0, LIMITS.listed), isComplete: isAll && items.length < LIMITS.listed };
  }

  /** Stops reporting the changes of `path` up to the time `at`, provided that `target` is the matching path in the cluster. */
  async noteCopy(copy: { stack: string; path: string; target: string; at: number }): Promise<void> {
    const { stack, path, target, at } = copy;
    const folder = (await this.#folders()).find(
      (one) => one.stack === stack && isWithin(path, one.path) && targetsOf(one, path).includes(target),
    );
    const { originals } = (await this.#stacks()).find((one) => one.stack === stack) ?? {};
    if (folder === undefined || originals === undefined) return;
    const copiedIn = [...folder.copiedIn.filter((one) => one.path !== path), { path, at }].slice(-LIMITS.copiedIn);
    await writeOriginals(this.#deps.dataDir, stack, { ...originals, copiedIn });
    this.#scans.delete(folder.path);
  }

  /** Names the affected stacks only from version 12 on, because earlier releases drop facts that have the field `stacks`. */
  #concerned(found: readonly { stack: string }[]): { stacks?: string[] } {
    const stacks = [...new Set(found.map(({ stack }) => stack))].slice(0, FAULT_LIMITS.stacks);
    return clusterSupports(this.#deps.state(), 12) ? { stacks } : {};
  }

  /** Lists the stacks adopted from this machine. A stack ejected on another machine counts, since the data here is still outdated. */
  async #stacks() {
    const { dataDir, self, state, listContainers } = this.#deps;
    const stacks = [];
    for (const [stack, { phase, node, attempt, at }] of adoptions.all(state())) {
      if (phase !== 'adopted' && node === self) continue;
      const specs = stackTasks(state(), stack).map(({ spec }) => spec);
      let originals = await readOriginals(dataDir, stack, node === self ? attempt : undefined);
      if (originals === undefined && node === self && specs.length > 0) {
        originals = {
          version: 1,
          attempt,
          containers: [],
          paths: await pathsOfContainers(specs, await listContainers(), at),
        };
        await writeOriginals(dataDir, stack, originals);
      }
      if (originals !== undefined) stacks.push({ stack, specs, originals, at, isEjected: phase === 'ejected' });
    }
    return stacks;
  }

  async #folders(): Promise<Folder[]> {
    const { dataSets } = this.#deps.state();
    return (await this.#stacks()).flatMap(
      ({ stack, specs, at, isEjected, originals: { paths, copiedAt = at, seenAt = 0, copiedIn = [] } }) =>
        paths.flatMap((original) => {
          const mounts = specs.flatMap(({ volumes }) => volumes).filter(({ name }) => name === original.volume);
          const present = mounts.find((one) => one.seed)?.seed;
          const [seed, gitSeed] = isAdoptedSeed(present) ? [undefined, present] : [present, undefined];
          const deliveredAt = (seed && newestBackup(dataSets.get(dataSetOf(seed, 0)))?.at) || 0;
          return mounts.length === 0 && !isEjected
            ? []
            : {
                ...original,
                stack,
                specs,
                isEjected,
                seed,
                gitSeed,
                copiedAt,
                copiedIn,
                sinceMs: Math.max(copiedAt, seenAt, deliveredAt),
              };
        }),
    );
  }

  async #scanDue(folders: readonly Folder[]): Promise<void> {
    const { clock } = this.#deps;
    const mounts = readMounts();
    for (const folder of folders) {
      const top = mayHangAt(folder.path, mounts) ? undefined : await stat(folder.path).catch(() => undefined);
      const [key, last] = [
        `${folder.sinceMs} ${folder.seed ?? folder.gitSeed} ${top?.ctimeMs}`,
        this.#scans.get(folder.path),
      ];
      if (last?.key === key && clock.mono() < last.dueAt) continue;
      await stepIfDue(this.#deps, `originals ${folder.path}`, async () => {
        const walk = { examined: 0, limit: Infinity, signal: this.#closing.signal };
        const [change] = await this.#find(folder, walk, 1);
        const pauseMs = Math.min(
          MAX_PAUSE_MS,
          (1000 * (WALK_COST + walk.examined) * folders.length) / ENTRIES_PER_SECOND,
        );
        this.#scans.set(folder.path, { key, change, dueAt: clock.mono() + pauseMs });
        return undefined;
      });
    }
  }

  async #find(
    { path, sinceMs, seed, gitSeed, copiedIn }: Folder,
    walk: Parameters<typeof changesSince>[2],
    max: number,
  ) {
    const found: FileChange[] = [];
    let lastAt = 0;
    // The folder may be in the owner's clone, whose edits reach the services through git.
    const fromGit = gitSeed && (await this.#deps.seedManifest(gitSeed, this.#closing.signal).catch(() => undefined));
    for await (const change of changesSince(path, sinceMs, walk)) {
      if (isCopiedIn(change, copiedIn)) continue;
      const name = posix.relative(path, change.path);
      if (fromGit && change.kind !== 'entries' && (await isInManifest(fromGit, path, name).catch(() => false)))
        continue;
      lastAt = Math.max(lastAt, change.at);
      if (found.length < max && !found.some((one) => one.path === change.path)) found.push(change);
      if (found.length === max && seed === undefined) break;
    }
    if (seed === undefined || found.length === 0) return found;
    // A file that was only touched, or changed back, leaves nothing to deliver.
    const key = `${seed} ${lastAt}`;
    if (this.#compared.get(path)?.key !== key)
      this.#compared.set(path, { key, isDelivered: await isSeedOf(seed, path).catch(() => false) });
    return this.#compared.get(path)?.isDelivered ? [] : found;
  }
}

/** Where services can write to the cluster's version of a file of the folder, as `SERVICE:PATH`. */
function targetsOf({ specs, path, volume, dockerVolume }: Folder, file: string): string[] {
  const inVolume = posix.join('/', dockerVolume ? '' : SEED_CONTENT, posix.relative(path, file));
  return specs.flatMap(({ service, volumes }) =>
    volumes.flatMap(({ name, path: mountedAt, subPath = '', readOnly }) => {
      const root = posix.join('/', subPath);
      const isThere = service !== undefined && name === volume && !readOnly && isWithin(inVolume, root);
      return isThere ? `${service}:${posix.join(mountedAt, posix.relative(root, inVolume))}` : [];
    }),
  );
}

function remedyFor(folder: Folder, change: FileChange): string {
  const { stack, path, seed } = folder;
  if (folder.isEjected) return `${stack} was ejected on another machine, so take what you need there`;
  if (seed !== undefined) return "task-org up, in the project's folder, delivers it";
  if (isPartOfDatabase(change.path, path))
    return "it is part of a database, and a copy would damage the cluster's; move what you need with the database's own tools";
  const [target] = targetsOf(folder, change.path);
  if (target === undefined) return 'no service can write to that place; copy it in with task-org volume cp';
  if (change.kind === 'entries') return `entries were removed or moved there; compare it with ${target}`;
  const from = change.kind === 'directory' ? `${change.path}/.` : change.path;
  return `to copy it in: task-org compose -p ${stack} cp ${quoteWord(from)} ${quoteWord(target)}`;
}
