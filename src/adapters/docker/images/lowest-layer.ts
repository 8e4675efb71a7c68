import { dockerClient } from '../docker-client.ts';
import type { EngineApi } from '../engine-api.ts';
import { escapedReference, inspectImage, TEMPORARY_LABEL } from './engine-images.ts';

// `docker load` writes the whole archive to disk before it unpacks a layer, whereas `docker import` unpacks as it reads. So the
// lowest layer is imported first as a temporary one-layer image, and the load that follows finds that layer already present.

const SHORT_MS = 10_000;

/** containerd stores an imported layer under a different digest. Other drivers are untested. */
export const findsImportedLayers = (driver: string | undefined): boolean => driver === 'overlay2';

/** Returns the id of the temporary image. Throws if the resulting layer does not have `diffId`. */
export async function importLayer(
  api: EngineApi,
  diffId: string,
  tar: AsyncIterable<Uint8Array>,
  onSent: (piece: Uint8Array) => void,
  call: { readonly signal: AbortSignal; readonly timeoutMs: number },
): Promise<string> {
  const query = { fromSrc: '-', changes: `LABEL ${TEMPORARY_LABEL}=true` };
  const answer = await api.upload({ ...call, method: 'POST', path: '/images/create', query }, tar, onSent);
  const id = /"status":"(sha256:[0-9a-f]{64})"/.exec(answer)?.[1];
  if (id === undefined) throw new Error(`the engine imported nothing: ${answer.slice(-500)}`);
  const made = await inspectImage(api, id, call.signal);
  if (made?.RootFS?.Layers?.[0] === diffId) return id;
  await removeImported(api, id);
  throw new Error(`the layer ${diffId} did not arrive as it was sent`);
}

/** The layer stays if another image uses it. An image that cannot be removed now is left to `removeLeftovers`. */
export async function removeImported(api: EngineApi, id: string): Promise<void> {
  await dockerClient(api, { timeoutMs: SHORT_MS })
    .getImage(escapedReference(id))
    .remove()
    .catch(() => undefined);
}

/** Removes temporary images of agents that died while importing. Those newer than `beforeMs` (engine clock) may be in use. */
export async function removeLeftovers(api: EngineApi, beforeMs: number): Promise<void> {
  const query = { filters: JSON.stringify({ label: [TEMPORARY_LABEL] }) };
  const left = await dockerClient(api, { timeoutMs: SHORT_MS })
    .listImages(query)
    .catch(() => []);
  for (const { Id, Created } of left) if (Created * 1000 < beforeMs) await removeImported(api, Id);
}
