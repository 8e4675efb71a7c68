import { dockerClient } from '../docker-client.ts';
import type { EngineApi } from '../engine-api.ts';
import { escapedReference, inspectImage, TEMPORARY_LABEL } from './engine-images.ts';

// What an engine is to load, it writes to its disk whole before it looks at the first layer. What it is to import, it unpacks as it
// comes. That makes an image of one layer, and where the engine then loads an image that begins with that layer, it has it already.

const SHORT_MS = 10_000;

/** Others keep a layer by another digest (containerd), or were not tried. */
export const findsImportedLayers = (driver: string | undefined): boolean => driver === 'overlay2';

/** The id of an image that holds the layer until it is removed. Throws when the engine made another layer of the tar. */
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

/** The layer stays where another image has it. An image that cannot be removed now is left to `removeLeftovers`. */
export async function removeImported(api: EngineApi, id: string): Promise<void> {
  await dockerClient(api, { timeoutMs: SHORT_MS })
    .getImage(escapedReference(id))
    .remove()
    .catch(() => undefined);
}

/** Of agents that were ended while they imported. Only those made before `beforeMs`, by the engine's clock: others may be in use. */
export async function removeLeftovers(api: EngineApi, beforeMs: number): Promise<void> {
  const query = { filters: JSON.stringify({ label: [TEMPORARY_LABEL] }) };
  const left = await dockerClient(api, { timeoutMs: SHORT_MS })
    .listImages(query)
    .catch(() => []);
  for (const { Id, Created } of left) if (Created * 1000 < beforeMs) await removeImported(api, Id);
}
