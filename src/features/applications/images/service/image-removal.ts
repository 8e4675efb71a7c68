import { setTimeout as delay } from 'node:timers/promises';
import { type Static, Type } from 'typebox';
import type { ImageUser } from '#adapters/docker/images/image-users.ts';
import { referencedImages } from '#core/state/image-references.ts';
import { stackEventSpecs } from '#core/state/stack-events.ts';
import { TRASH_PREFIXES } from '#core/state/trash.ts';
import type { PeerDriver } from '#driver/peer-driver.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { type NodeId, taskId } from '#model/ids.ts';
import { currentPins, type ImageVersion } from '#model/image-pin.ts';
import { normalizeImage } from '#model/image-reference.ts';
import { checker } from '#model/record-schemas.ts';
import type { ImageCatalog } from '#ports/image-catalog.ts';
import type { Transport } from '#ports/transport.ts';
import { specsInUse } from '#features/applications/rolling-updates/model.ts';

// Removes images on request. Each machine decides for itself, from current records and its own containers.

const METHOD_REMOVE = 'image.remove';
const REMOVE_TIMEOUT_MS = 50_000;
/** The containers of a removed task are deleted in the background. */
const LEFTOVER_WAIT_MS = 15_000;
const POLL_MS = 100;
const MAX_REMOVALS = 1024;

export const References = Type.Array(Type.String({ minLength: 1, maxLength: 512 }), { maxItems: MAX_REMOVALS });
export const Removal = Type.Object({
  image: Type.String(),
  outcome: Type.Enum(['removed', 'in-use', 'failed']),
  reason: Type.String(),
});
export type Removal = Static<typeof Removal>;
const checkReferences = checker(References);
const checkRemovals = checker(Type.Array(Removal, { maxItems: MAX_REMOVALS }));

export interface ImageRemoval {
  /** References that the machine does not have are left out of the result. */
  remove(node: NodeId, references: readonly string[], signal: AbortSignal): Promise<Removal[]>;
  onRequest(method: string, payload: Uint8Array, signal: AbortSignal): Promise<Uint8Array> | undefined;
}

export function createImageRemoval(deps: {
  readonly driver: Pick<PeerDriver, 'peer' | 'readCurrent'>;
  readonly transport: Pick<Transport, 'request'>;
  readonly catalog: Pick<ImageCatalog, 'identify' | 'untag'>;
  readonly usersOf: (imageId: string, signal: AbortSignal) => Promise<ImageUser[]>;
  readonly onChanged: () => void;
}): ImageRemoval {
  const { driver, transport, catalog } = deps;
  const { peer } = driver;

  /** What needs the image, if anything does. */
  async function neededBy(reference: string, version: ImageVersion, deadline: number, signal: AbortSignal) {
    for (; ; await delay(POLL_MS, undefined, { signal })) {
      const users = await deps.usersOf(version.id, signal);
      const state = peer.state();
      const spec = specsInUse(state).find(
        (one) =>
          normalizeImage(one.image) === normalizeImage(reference) ||
          currentPins(one).some(({ fingerprint }) => fingerprint === version.fingerprint),
      );
      if (spec !== undefined) return `the task ${spec.name}`;
      // The user has named the image, so neither a stack's history nor the trash keeps it.
      const referenced = referencedImages(state, peer.pending().values(), [stackEventSpecs.prefix, ...TRASH_PREFIXES]);
      if (referenced.has(normalizeImage(reference))) return 'a job, a schedule, a chain or a strategy';
      const isLeftover = (user: ImageUser): boolean =>
        user.taskId !== undefined && !state.tasks.has(taskId(user.taskId));
      const user = users.find((one) => !isLeftover(one) || performance.now() > deadline);
      if (user !== undefined) return `the container ${user.name}`;
      if (users.length === 0) return undefined;
    }
  }

  async function removeHere(references: readonly string[], signal: AbortSignal): Promise<Removal[]> {
    if (!(await driver.readCurrent()).ok)
      throw new TaskOrgError('no_quorum', 'it cannot reach the master to learn which images are in use');
    const deadline = performance.now() + LEFTOVER_WAIT_MS;
    const results: Removal[] = [];
    for (const image of references)
      try {
        const version = await catalog.identify(image, signal);
        if (version === undefined) continue;
        const user = await neededBy(image, version, deadline, signal);
        if (user === undefined) await catalog.untag(image, signal);
        results.push({ image, outcome: user ? 'in-use' : 'removed', reason: user ? `${user} uses it` : '' });
      } catch (error) {
        results.push({ image, outcome: 'failed', reason: toTaskOrgError(error).message });
      }
    deps.onChanged();
    return results;
  }

  return {
    remove: async (node, references, signal) => {
      if (node === peer.self) return await removeHere(references, signal);
      const options = { timeoutMs: REMOVE_TIMEOUT_MS, signal };
      const answer = await transport.request(node, METHOD_REMOVE, encodeCbor(references), options);
      return readMessage(answer, checkRemovals, 'the removed images');
    },
    onRequest: (method, payload, signal) =>
      method === METHOD_REMOVE
        ? removeHere(readMessage(payload, checkReferences, 'the images to remove'), signal).then(encodeCbor)
        : undefined,
  };
}
