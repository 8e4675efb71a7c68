import { lstat, mkdir, rename, rm } from 'node:fs/promises';
import type { ApiClient } from '#client/api-client.ts';
import { type ChunkId, type DataSetId, dataSetOf } from '#model/backups.ts';
import { ignoreEnoent, TaskOrgError } from '#model/errors.ts';
import { metaOf } from '#services/api/context.ts';
import { replaceData } from '#services/api/replace-data.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { stopWavesKeepingEnded } from '#features/applications/compose/service.ts';
import { expectUnused } from '#features/data/project-volumes/client.ts';
import { dataVersion, ejectStack, stackDataSets } from '../core/ejection.ts';
import type { Copy, EjectLine, EjectMove } from './schemas.ts';
import { backUpRunning, type EjectContext, layoutOf, newestOf } from './survey.ts';
import { moveFiles } from './switch-files.ts';
import { Mirror } from '../copy/mirror.ts';
import { retireContainers } from '../docker/containers.ts';
import { containersUsing } from '../moves/shared-folder.ts';
import { applyJournal } from './journals.ts';
import { releaseFolders } from './live-folders.ts';
import { mirrorVolume } from './live-volumes.ts';
import { hasContent } from './plan.ts';

// The peer's part of an eject: it copies ahead, stops the stack, copies the rest, puts the files in place, and commits.

/** Copying ahead ends once a pass takes less than `quickMs`. */
const AHEAD = { passes: 5, quickMs: 2000 };
/** A data set above these limits is verified only while the stack runs, so that the downtime does not grow with its size. */
const FINAL_CHECK = { sizeBytes: 256 * 1024 * 1024, files: 10_000 };
const WHOLE = { keepEdits: false, background: false };

/** By staging directory. */
type VolumeMirrors = Map<string, Awaited<ReturnType<typeof mirrorVolume>>>;

export interface HandOver extends EjectContext {
  /** A client of this peer. */
  readonly client: ApiClient;
  readonly move: EjectMove;
  readonly record: (move: EjectMove) => Promise<void>;
  readonly report: (line: EjectLine) => void;
  /** The backup that each data set's staging directories hold. */
  readonly staged: Map<DataSetId, ChunkId>;
  /** The backups whose chunks must not be collected meanwhile. */
  readonly inUse: Set<ChunkId>;
}

export async function handOver(ctx: HandOver): Promise<void> {
  const { api, stack, signal, record, report, live } = ctx;
  let { move } = ctx;
  const mirrors: VolumeMirrors = new Map();
  const restored = move.copies.filter(({ copiedFrom }) => copiedFrom === undefined);
  const disks = move.copies.flatMap((copy) =>
    copy.copiedFrom === undefined
      ? []
      : { copy, from: copy.copiedFrom, mirror: new Mirror(copy.copiedFrom, copy.source) },
  );
  /** Returns the copies that are ready to be put in place. A disk for which the cluster has no files is left unchanged. */
  const copyAll = async (isFinal: boolean): Promise<Copy[]> => {
    for (const [set, copies] of Map.groupBy(restored, ({ set }) => set))
      await (live.includes(set) ? stageLive(ctx, mirrors, copies, isFinal) : stage(ctx, set, copies, isFinal));
    const ready = [...restored];
    for (const { copy, from, mirror } of disks) {
      if (!(await hasContent(from))) {
        await rm(copy.staging, { recursive: true, force: true });
        continue;
      }
      report({ text: `copying to the disk at ${copy.label}` });
      await mkdir(copy.staging, { recursive: true, mode: 0o700 });
      await (isFinal ? mirror.finish(signal) : mirror.copyAhead(signal, () => {}));
      ready.push(copy);
    }
    return ready;
  };
  const ahead = async (): Promise<void> => {
    for (const set of move.givenUp ?? []) {
      report({ text: `deleting this machine's copy of ${set}` });
      await ctx.volumes.giveUpCopy(set, signal);
    }
    for (let pass = 0; pass < AHEAD.passes; pass++) {
      const begun = api.clock.mono();
      if (restored.some(({ set }) => !live.includes(set))) report({ text: 'taking a backup to copy from' });
      await backUpRunning(ctx);
      await copyAll(false);
      if (api.clock.mono() - begun < AHEAD.quickMs) break;
    }
    signal.throwIfAborted();
    if (move.sharedFolder !== undefined && move.sharedFolder.containers === undefined) {
      const { directory } = move.sharedFolder;
      const containers = await containersUsing(directory);
      move = { ...move, sharedFolder: { directory, containers } };
      await record(move);
      await retireContainers([containers]);
    }
    if (tasks.length > 0) report({ text: `stopping ${stack} in the cluster` });
  };
  const state = (): ReturnType<typeof api.driver.peer.state> => api.driver.peer.state();
  const tasks = stackTasks(state(), stack);
  const slots = tasks.flatMap(({ spec, slots }) =>
    spec.backup ? slots.map(({ slot }) => dataSetOf(spec.name, slot)) : [],
  );
  const { warnings = [] } = await replaceData(api, {
    what: `eject of stack ${stack}`,
    kind: 'eject',
    ahead,
    stop: stopWavesKeepingEnded(tasks),
    sets: [...new Set([...slots, ...stackDataSets(state(), stack).map(({ id }) => id)])].filter(
      (set) => !live.includes(set),
    ),
    readsData: true,
    stage: async (attempt = '') => {
      const basis = dataVersion(state(), stack);
      if ((await layoutOf(ctx)) !== move.layout)
        throw new TaskOrgError('refused', `stack ${stack} has changed since the plan`, {
          hint: 'run task-org eject again',
        });
      const copies = await copyAll(true);
      for (const { source, label } of copies) await applyJournal(source, label, signal);
      await releaseFolders(ctx.client, move.folders ?? []);
      await expectUnused(copies.flatMap(({ destination, onlyMissing }) => (onlyMissing ? [] : destination)));
      report({ text: 'putting the files in place' });
      await record({ ...move, copies, attempt, step: 'clearing' });
      await moveFiles(copies, 'destination', 'aside');
      await record({ ...move, copies, attempt, step: 'filling' });
      await moveFiles(copies, 'source', 'destination');
      signal.throwIfAborted();
      return [ejectStack.create(metaOf(api), { stack, attempt, basis })];
    },
  });
  report({ warnings });
}

/** Makes the staging directories of a data set equal its mounted volume. */
async function stageLive(
  ctx: HandOver,
  mirrors: VolumeMirrors,
  copies: readonly Copy[],
  isFinal: boolean,
): Promise<void> {
  for (const { set, part, staging, label } of new Map(copies.map((copy) => [copy.staging, copy])).values()) {
    ctx.report({ text: `${mirrors.has(staging) ? 'comparing and updating' : 'copying'} ${label}` });
    await mkdir(staging, { recursive: true, mode: 0o700 });
    const mirror = mirrors.get(staging) ?? (await mirrorVolume(ctx, set, part, `${staging}/files`));
    mirrors.set(staging, mirror);
    let reported = 0;
    const onProgress = (bytes: number): void => {
      ctx.report({ bytes: bytes - reported });
      reported = bytes;
    };
    await (isFinal ? mirror.finish() : mirror.copyAhead(onProgress));
  }
  await expectSources(copies, 'volume');
}

async function expectSources(copies: readonly Copy[], origin: 'backup' | 'volume'): Promise<void> {
  for (const { set, source, label } of copies)
    if ((await lstat(source).catch(ignoreEnoent)) === undefined)
      throw new TaskOrgError('not_found', `the ${origin} of ${set} has no files of ${label}`, {
        hint: 'start the stack once',
      });
}

/** Makes the staging directories of a data set equal its newest backup. */
async function stage(ctx: HandOver, set: DataSetId, copies: readonly Copy[], isFinal: boolean): Promise<void> {
  const { blobs, signal, report, staged } = ctx;
  const backup = newestOf(ctx, set);
  if (backup === undefined) throw new TaskOrgError('not_found', `the backups of ${set} were deleted meanwhile`);
  const { root } = backup;
  const [from, what] = [staged.get(set), copies.map(({ label }) => label).join(', ')];
  if (from === root) return;
  ctx.inUse.add(root);
  report({ text: `copying ${from === undefined ? '' : 'the changes of '}${what}` });
  await blobs.get(backup, signal, (bytes) => report({ bytes }));
  const byPart = new Map(copies.map(({ part, staging }) => [part, staging]));
  const partsAt = (directory: string) =>
    [...byPart].map(([name, staging]) => ({ name, path: `${staging}/${directory}` }));
  const parts = partsAt('files');
  const isUpdated =
    from !== undefined &&
    (await blobs.trees.update({ from, root, parts, skipsOtherParts: true }, signal)).refused === undefined;
  if (!isUpdated) {
    for (const staging of byPart.values())
      if (from === undefined) await mkdir(staging, { mode: 0o700 });
      else await rename(`${staging}/files`, `${staging}/former`);
    const former = from && { root: from, parts: partsAt('former') };
    await blobs.trees.restore(root, parts, signal, { former, skipsOtherParts: true });
    for (const { path } of partsAt('former')) await rm(path, { recursive: true, force: true });
  }
  const isSmall = backup.sizeBytes <= FINAL_CHECK.sizeBytes && backup.files <= FINAL_CHECK.files;
  if (from === undefined || (isFinal && isSmall)) {
    report({ text: `verifying ${what}` });
    const { mismatch, uncheckedFiles } = await blobs.trees.repair(root, parts, WHOLE, signal);
    if (mismatch !== '' || uncheckedFiles > 0)
      throw new TaskOrgError(
        'refused',
        `the copy of ${set} differs from its backup: ${mismatch || 'some files are unreadable'}`,
        {
          hint: 'check this disk, and run task-org eject again',
        },
      );
  }
  await expectSources(copies, 'backup');
  staged.set(set, root);
}
