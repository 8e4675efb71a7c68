import { Type } from 'typebox';
import type { FeatureCore } from '../../core/peer/feature.ts';
import { defineCommand } from '../../core/state/descriptors.ts';
import { hostPins, pinPaths, recordPin } from '../../core/state/host-pins.ts';
import { OK, refused } from '../../core/state/results.ts';
import { HOST_PATHS_VERSION } from '../../model/host-paths.ts';
import { LIMITS } from '../../model/limits.ts';
import { CLOSED, NodeIdSchema, Str, Whole } from '../../model/record-schemas.ts';
import { AbsolutePath } from '../../model/task-container.ts';

/** The operator says which machine has the data that a task writes. The task need not exist yet. */
export const pinTask = defineCommand({
  name: 'host-paths.pin',
  since: HOST_PATHS_VERSION,
  schema: Type.Object(
    {
      task: Str(63),
      replicas: Whole(0, LIMITS.replicasPerTask),
      node: NodeIdSchema,
      paths: Type.Array(AbsolutePath(''), { maxItems: 64 }),
    },
    CLOSED,
  ),
  apply: (change, { task, replicas, node, paths }) => {
    if (!change.state.peers.has(node)) return refused('not_found', `no machine ${node}`);
    for (let slot = 0; slot < replicas; slot++) pinPaths(change, { task, slot, node }, paths);
    return OK;
  },
});

export const hostAccessCore: FeatureCore = {
  records: [hostPins],
  commands: [pinTask],
  afterApply: {
    since: 8,
    run: () => {},
    // An update can add a bind to a replica without assigning it again.
    onTaskUpdate: (change, _before, after) => {
      for (const { slot, state } of after.slots)
        if (state.kind === 'assigned') recordPin(change, after.spec, slot, state.node);
      return after;
    },
  },
};
