import { Type } from 'typebox';
import { addNewest } from '#core/state/apply-data.ts';
import { putDataSet } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import { newestBackup } from '#model/backups.ts';
import { isHostPathSet } from '#model/host-path-backups.ts';
import { taskId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { BackupSchema, Closed, DataSetIdSchema, HostPathSchema, Str } from '#model/record-schemas.ts';

export const MAX_CONSTRAINTS = 64;

/** Creates the data set of a host path, or updates its settings. It precedes the first backup, whose holders obey `constraints`. */
export const declareHostPath = defineCommand({
  name: 'host-path.declare',
  schema: Closed({
    set: DataSetIdSchema,
    hostPath: HostPathSchema,
    constraints: Type.Array(Str(256), { maxItems: MAX_CONSTRAINTS }),
  }),
  apply: (change, { set, hostPath, constraints }) => {
    const { dataSets } = change.state;
    if (!isHostPathSet(set)) return refused('refused', `${set} is not the name of a host path's data`);
    if (!dataSets.has(set) && dataSets.size >= LIMITS.dataSets)
      return refused('limit', `${LIMITS.dataSets} data sets are kept already; remove some with task-org volume rm`);
    const known = dataSets.get(set) ?? { id: set, taskId: taskId('none'), backups: [], branches: [] };
    putDataSet(change, { ...known, hostPath, constraints });
    return OK;
  },
});

/** Only the path's own machine writes these backups, so they need no generation and never diverge. */
export const commitHostPathBackup = defineCommand({
  name: 'host-path.backup',
  schema: Closed({ set: DataSetIdSchema, backup: BackupSchema }),
  apply: (change, { set, backup }) => {
    const known = change.state.dataSets.get(set);
    if (known?.hostPath?.node !== backup.source) return refused('not_found', `${set} was removed`);
    const newest = newestBackup(known);
    if (newest?.root === backup.root) return OK;
    if ((newest?.root ?? null) !== backup.parent) return refused('stale', `${set} has a later backup`);
    return addNewest(change, known.hostPath.policy, known, backup);
  },
});
