import { expect, it } from 'vitest';
import { replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { createState } from '#core/state/snapshot.ts';
import { stackDataSets } from '#features/applications/adopt/core/ejection.ts';
import { chooseLive } from '#features/applications/adopt/eject/survey.ts';
import { stacks } from '#features/applications/compose/model.ts';
import { dataSetOf } from '#model/backups.ts';
import { taskId } from '#model/ids.ts';

it("eject refuses a removed task's volume whose data set only watches its off-site snapshots", () => {
  const [state, id] = [createState(), dataSetOf('photos-app', 0)];
  state.tables.set(stacks.prefix, new Map([['photos', { dataOwners: ['photos-app'] }]]));
  state.tables.set(replicatedVolumes.prefix, new Map([[id, { active: { chosen: '' } }]]));
  state.dataSets.set(id, { id, taskId: taskId('removed'), backups: [], branches: [] });
  expect(() => chooseLive(state, 'photos', false)).toThrow('neither a backup nor a task');
  expect(stackDataSets(state, 'photos')).toEqual([]);
});
