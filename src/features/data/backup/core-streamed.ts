import { Type } from 'typebox';
import { ownerOf } from '#core/state/apply-data.ts';
import { watched } from '#core/state/backup-losses.ts';
import { rewriteHold, watchedBefore15 } from '#core/state/backup-losses-v14.ts';
import { newWatch, type Step } from '#core/state/backup-watch.ts';
import { addEvent, putDataSet } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import type { DataSetRecord } from '#model/backups.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { LIMITS } from '#model/limits.ts';
import { ChunkIdSchema, Closed, DataLossSchema, DataSetIdSchema } from '#model/record-schemas.ts';
import { LOSSES_VERSION, type Streamed, StreamedSchema, type Watch } from '#model/rewrites.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';

/** Runs may be days apart. With this as the interval, files are settled if they were last written well before the former run. */
export const streamedEveryMs = (former: Streamed, now: number): number => (now - former.at) / 2;

function advanced(
  before: Watch,
  step: Step,
  isHeld: boolean,
  isPresentVersion: boolean,
): { readonly watch: Watch; readonly hold: DataSetRecord['heldOffsite'] } {
  if (isPresentVersion) {
    const { watch, losses } = watched(before, step, () => isHeld);
    return { watch, hold: losses[0] };
  }
  const { watch, alarm } = watchedBefore15(before, step, () => isHeld);
  return { watch, hold: alarm && { ...rewriteHold(alarm), root: alarm.root } };
}

/** Watches a task with `history: offsite` for a large loss of old files. `loss` was measured against the snapshot `parent`. */
export const recordStreamed = defineCommand({
  name: 'backup.streamed',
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
    const { watch, hold } = advanced(
      before,
      step,
      heldOffsite !== undefined,
      logHasReached(change.state, LOSSES_VERSION),
    );
    putDataSet(change, { ...known, watch, streamed: snapshot, ...(hold && { heldOffsite: hold }) });
    if (hold)
      addEvent(
        change,
        hold.cause === 'shrunk' ? 'backup.shrunk' : 'backup.rewritten',
        set,
        `${set}: an off-site snapshot is held: ${hold.reason}`,
      );
    return OK;
  },
});
