import { Type } from 'typebox';
import { ownerOf } from '#core/state/apply-data.ts';
import { rewriteHold } from '#core/state/backup-holds.ts';
import { newWatch, watched } from '#core/state/backup-rewrites.ts';
import { addEvent, putDataSet } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import type { DataSetRecord } from '#model/backups.ts';
import { LIMITS } from '#model/limits.ts';
import { ChunkIdSchema, Closed, DataLossSchema, DataSetIdSchema } from '#model/record-schemas.ts';
import { REWRITES_VERSION, type Streamed, StreamedSchema } from '#model/rewrites.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';

/** Runs may be days apart. With this as the interval, files are settled if they were last written well before the former run. */
export const streamedEveryMs = (former: Streamed, now: number): number => (now - former.at) / 2;

/** Watches a task with `history: offsite` for a mass rewrite. `loss` was measured against the snapshot `parent`. */
export const recordStreamed = defineCommand({
  name: 'backup.streamed',
  since: REWRITES_VERSION,
  schema: Closed({
    set: DataSetIdSchema,
    snapshot: StreamedSchema,
    parent: Type.Optional(ChunkIdSchema),
    loss: Type.Optional(DataLossSchema),
  }),
  apply: (change, { set, snapshot, parent, loss }) => {
    const task = ownerOf(change.state, set)?.task;
    if (task === undefined || !isOffsiteOnly(task.spec)) return refused('not_found', `${set} has no off-site history`);
    if (!change.state.dataSets.has(set) && change.state.dataSets.size >= LIMITS.dataSets)
      return refused('limit', `data of ${LIMITS.dataSets} slots is kept already`);
    const known: DataSetRecord = change.state.dataSets.get(set) ?? {
      id: set,
      taskId: task.id,
      backups: [],
      branches: [],
    };
    const { streamed: former, watch: before = newWatch(snapshot.at), heldOffsite } = known;
    if (former === undefined || former.root !== parent) {
      putDataSet(change, { ...known, watch: before, streamed: snapshot });
      return OK;
    }
    const next = { ...snapshot, ...(loss && { loss }) };
    // An export's time is that of its start, which precedes its snapshot.
    const step = { former, next, everyMs: streamedEveryMs(former, snapshot.at), goodAt: former.at };
    const { watch, alarm } = watched(before, step, () => heldOffsite !== undefined);
    const hold = alarm && { ...rewriteHold(alarm), root: alarm.root };
    putDataSet(change, { ...known, watch, streamed: snapshot, ...(hold && { heldOffsite: hold }) });
    if (hold) addEvent(change, 'backup.rewritten', set, `${set}: an off-site snapshot is held: ${hold.reason}`);
    return OK;
  },
});
