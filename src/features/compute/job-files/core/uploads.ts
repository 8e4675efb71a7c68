import { Type } from 'typebox';
import type { LeaderController } from '#core/peer/controllers.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { ChunkId } from '#model/backups.ts';
import { monoMs } from '#model/ids.ts';
import { ChunkIdSchema, Closed, Holders, Whole } from '#model/record-schemas.ts';
import { schedules, submissions, uploads } from '#features/compute/jobs/core.ts';
import { INPUT_LIMITS } from '../model.ts';

const PRUNE_EVERY_MS = 5000;
const PRUNED_AT_ONCE = 256;

export const recordUpload = defineCommand({
  name: 'job-upload.record',
  schema: Closed({ root: ChunkIdSchema, holders: Holders, files: Whole(), sizeBytes: Whole() }),
  apply: (c, { root, ...upload }) => {
    if (uploads.all(c.state).size >= INPUT_LIMITS.uploads && !uploads.get(c.state, root))
      return refused('limit', `the cluster holds the inputs of ${INPUT_LIMITS.uploads} jobs; remove finished ones`);
    uploads.put(c, root, { ...upload, keptUntil: c.at + INPUT_LIMITS.unusedMs });
    return OK;
  },
});

export const setUploadHolders = defineCommand({
  name: 'job-upload.holders',
  schema: Closed({ root: ChunkIdSchema, holders: Holders }),
  apply: (c, { root, holders }) => {
    const upload = uploads.get(c.state, root);
    if (upload === undefined) return refused('not_found', 'no such upload');
    uploads.put(c, root, { ...upload, holders });
    return OK;
  },
});

function unusedUploads(state: ClusterState, now: number): Set<string> {
  const unused = new Set<string>();
  for (const [root, { keptUntil }] of uploads.all(state)) if (keptUntil <= now) unused.add(root);
  for (const table of [submissions, schedules])
    for (const { spec } of table.all(state).values()) if (spec.files?.upload) unused.delete(spec.files.upload);
  return unused;
}

/** Checks again in log order, because a job may have been submitted since the leader looked. */
export const pruneUploads = defineCommand({
  name: 'job-upload.prune',
  leaderOnly: true,
  schema: Closed({ roots: Type.Array(ChunkIdSchema, { maxItems: PRUNED_AT_ONCE }) }),
  apply: (c, { roots }) => {
    const unused = unusedUploads(c.state, c.at);
    for (const root of roots) if (unused.has(root)) uploads.delete(c, root);
    return OK;
  },
});

export const uploadRetention: LeaderController = {
  name: 'job-upload-retention',
  isActive: (state) => uploads.all(state).size > 0,
  create: () => {
    let wakeAt = monoMs(0);
    return ({ state, self, wall }, now) => {
      if (now < wakeAt) return { wakeAt };
      const roots = [...unusedUploads(state, wall)].slice(0, PRUNED_AT_ONCE) as ChunkId[];
      if (roots.length < PRUNED_AT_ONCE) wakeAt = monoMs(now + PRUNE_EVERY_MS);
      return { commands: roots.length > 0 ? [pruneUploads.create({ by: self, at: wall }, { roots })] : [], wakeAt };
    };
  },
};
