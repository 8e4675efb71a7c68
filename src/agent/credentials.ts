import { randomBytes } from 'node:crypto';
import { setTimeout as delay } from 'node:timers/promises';
import { type ClusterCredentials, saveCredentials } from '#adapters/data-dir/data-dir.ts';
import { diskRefusal } from '#adapters/level/errors.ts';
import type { Libp2pTransport } from '#adapters/libp2p/transport.ts';
import { keyContext, rotationsOf } from '#core/state/key-rotations.ts';
import type { ClusterState } from '#core/state/types.ts';
import { decrypt } from '#features/applications/secrets/service.ts';
import { clusterVersion } from '#model/cluster-version.ts';
import { KeyRing } from '#storage/chunks/key-ring.ts';

/** Setting in the replicated records that holds the cluster secret once it was rotated. */
export const SECRET_SETTING = 'cluster.secret';

const RETRY_MS = 2000;

/** Meanwhile the records hold the new secret, and the saved one still admits this peer after a restart. */
async function saveWhenWritable(dataDir: string, credentials: ClusterCredentials, closed: AbortSignal): Promise<void> {
  for (;;)
    try {
      return await saveCredentials(dataDir, credentials);
    } catch (error) {
      if (diskRefusal(error) === undefined) throw error;
      if (closed.aborted) return;
      await delay(RETRY_MS, undefined, { ref: false, signal: closed }).catch(() => {});
    }
}

/**
 * Follows the records: committed invitations admit joiners, and a rotated secret or data key replaces the present one.
 * Removed peers never receive those, since they no longer receive the log.
 */
export function createCredentialStore(
  options: {
    readonly dataDir: string;
    readonly transport: Libp2pTransport;
    readonly onSecrets: (secrets: readonly Uint8Array[]) => void;
    readonly onFailure: (error: unknown) => void;
  },
  initial: ClusterCredentials,
) {
  let credentials = initial;
  const ring = new KeyRing(initial.dataKeys);
  let saving = Promise.resolve();
  const closed = new AbortController();

  const save = (next: ClusterCredentials): void => {
    credentials = next;
    saving = saving.then(() => saveWhenWritable(options.dataDir, next, closed.signal)).catch(options.onFailure);
  };

  return {
    current: (): ClusterCredentials => credentials,
    /** Those of `current()`, which a joiner gets, and those of rotations. The array grows in place. */
    dataKeys: ring.keys,
    founded: (): void => save({ ...credentials, founding: false }),
    deleteDataKeys(): void {
      ring.clear();
      save({ ...credentials, dataKeys: [] });
    },
    refresh(state: ClusterState): void {
      const rotations = ring.keys.length === 0 ? [] : rotationsOf(state);
      for (const { number, sealedKey } of rotations.slice(ring.keys.length - initial.dataKeys.length))
        ring.add(decrypt(ring.keys, keyContext(number), sealedKey));
      options.transport.setClusterVersion(clusterVersion(state));
      options.transport.setInvitations(
        [...state.invitations.values()].map((i) => ({
          id: i.id,
          key: new Uint8Array(Buffer.from(i.key, 'base64url')),
          expiresAt: i.expiresAt,
          usesLeft: i.usesLeft,
        })),
      );
      const text = state.settings.get(SECRET_SETTING);
      if (text === undefined) return;
      const secret = new Uint8Array(Buffer.from(text, 'base64url'));
      const [present] = credentials.secrets;
      if (secret.length !== 32 || (present !== undefined && Buffer.from(present).equals(secret))) return;
      save({ ...credentials, secrets: [secret, ...credentials.secrets].slice(0, 4) });
      const [current, ...previous] = credentials.secrets;
      if (current) options.transport.setSecrets({ current, previous: previous.slice(0, 3) });
      options.onSecrets(credentials.secrets);
    },
    newSecret: (): string => randomBytes(32).toString('base64url'),
    /** Waits for pending saves. One that the disk refuses gets a last attempt. */
    close(): Promise<void> {
      closed.abort();
      return saving;
    },
  };
}
export type CredentialStore = ReturnType<typeof createCredentialStore>;
