import type { ApiClient } from '#client/api-client.ts';
import type { ObjectStore } from '#ports/object-store.ts';
import type { ClusterView } from '#services/api/schemas.ts';
import { clusterOf, openRepository, parseRecoveryKey } from '#features/data/export/client.ts';
import { openStore } from './open-store.ts';
import type { TargetAccess } from './schemas.ts';

/** Opens a cluster's target from this machine. Needs the admin role. The caller closes the store. */
export async function openTarget(client: ApiClient, name: string): Promise<{ store: ObjectStore; key: Uint8Array }> {
  const path = `/v1/offsite/${encodeURIComponent(name)}/access`;
  const { recoveryKey, ...connection } = await client.json<TargetAccess>('POST', path);
  return { key: parseRecoveryKey(recoveryKey), store: await openStore(connection) };
}

const LIST_TIMEOUT_MS = 30_000;

/** The times and sizes of this cluster's snapshots at a target, newest first. */
export async function ownSnapshots(client: ApiClient, name: string): Promise<{ at: number; sizeBytes: number }[]> {
  const { clusterId } = await client.get<ClusterView>('/v1/cluster');
  const { store, key } = await openTarget(client, name);
  try {
    const { sound } = await openRepository(store, AbortSignal.timeout(LIST_TIMEOUT_MS)).snapshots();
    return sound.filter((one) => clusterOf(one, undefined, key) === clusterId).map(({ about }) => about);
  } finally {
    await store.close();
  }
}
