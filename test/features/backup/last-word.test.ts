import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterEach, expect, it, vi } from 'vitest';
import { formatReplicaId } from '../../../src/core/reconcile/replica-id.ts';
import { createBackupScheduler } from '../../../src/features/backup/service/backup-scheduler.ts';
import { nodeId } from '../../../src/model/ids.ts';
import { DataCluster } from '../../fixtures/data-cluster.ts';

vi.mock('../../../src/adapters/worker/worker-link.ts', () => import('../../fixtures/worker-here.ts'));

const cluster = new DataCluster(['source', 'second'], 1);
afterEach(() => cluster.machines.end());

it.each(['known', 'found a moment ago'])(
  'a replica that was %s is backed up once more when it stops',
  async (which) => {
    const { records } = cluster;
    records.assign(cluster.slot, nodeId('source'));
    cluster.machines.add('second');
    mkdirSync(cluster.volume('source'), { recursive: true });
    writeFileSync(join(cluster.volume('source'), 'n'), which);
    const ctx = await cluster.ctx(cluster.machines.add('source'));
    const { task } = records;
    const replicaId = formatReplicaId({ ...cluster.slot, taskId: task.id, specVersion: task.specVersion });
    let updated = false;
    const state = () => ({
      ...records.latest,
      tasks: new Map([[task.id, { ...records.task, specVersion: task.specVersion + (updated ? 1 : 0) }]]),
    });
    const scheduler = createBackupScheduler({ ...ctx, peer: { ...ctx.peer, state } });
    if (which === 'known') {
      scheduler.replicasChanged();
      // It stops because its task was changed.
      updated = true;
    }
    const before = cluster.newest?.root;
    expect(await scheduler.beforeStop(replicaId)).toBe(true);
    await scheduler.afterStop(replicaId, true);
    expect(cluster.newest?.root).not.toBe(before);
    await scheduler.stop();
    records.close(cluster.slot);
  },
);
