import { createReadStream, createWriteStream } from 'node:fs';
import { mkdir } from 'node:fs/promises';
import { join } from 'node:path';
import { pipeline } from 'node:stream/promises';
import { keyHolders } from '#core/state/witness.ts';
import type { ChunkId } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { ByteStream } from '#ports/transport.ts';
import { isThere } from '#services/api/task-data.ts';
import type { BlobService } from '#storage/blobs/types.ts';
import type { FeatureContext } from '#features/context.ts';
import { verified } from '#features/cluster/local-install/client.ts';
import { upgradeFiles } from './core.ts';
import { METHOD_FILE, STORED_FILE } from './model.ts';

// A release is stored encrypted like all blobs. A witness has no key for that, so another member sends it the plain file.

/** `payload` is the file's checksum. */
export async function sendFile(
  { driver }: FeatureContext,
  blobs: BlobService,
  payload: Uint8Array,
  stream: ByteStream,
  signal: AbortSignal,
): Promise<void> {
  const stored = upgradeFiles.get(driver.peer.state(), Buffer.from(payload).toString());
  if (stored === undefined) throw new TaskOrgError('not_found', 'the cluster has no such release');
  const root = stored.root as ChunkId;
  await blobs.get({ root, holders: stored.holders }, signal);
  await blobs.inScratch([STORED_FILE.part], async (parts) => {
    await blobs.trees.restore(root, parts, signal);
    for await (const piece of createReadStream(join(parts[0]?.path ?? '', STORED_FILE.name), { signal }))
      await stream.write(piece);
  });
  await stream.end();
}

/** Writes the file into `dir`. Throws unreachable if no member delivers it. */
export async function fetchFile(
  { driver: { peer }, transport }: FeatureContext,
  sha256: string,
  dir: string,
  signal: AbortSignal,
): Promise<void> {
  await mkdir(dir, { recursive: true });
  let reason = 'no machine with the data key is up';
  for (const node of keyHolders(peer.state()).filter(isThere(peer))) {
    let stream: ByteStream | undefined;
    try {
      stream = await transport.openStream(node, METHOD_FILE, Buffer.from(sha256), signal);
      const file = createWriteStream(join(dir, STORED_FILE.name));
      await pipeline(verified('the release', sha256, stream.source), file, { signal });
      return await stream.end();
    } catch (error) {
      stream?.abort(error as Error);
      signal.throwIfAborted();
      reason = (error as Error).message;
    }
  }
  throw new TaskOrgError('unreachable', reason, { retryable: true });
}
