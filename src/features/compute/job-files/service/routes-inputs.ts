import { expectOk } from '#services/api/context.ts';
import { bytesOf, route, type Routes } from '#services/api/openapi.ts';
import { TAR_TYPE, whileWaited, withBody } from '#services/api/streaming.ts';
import { freeAnySize } from '#storage/chunks/free.ts';
import type { FeatureContext } from '#features/context.ts';
import { recordUpload } from '../core/uploads.ts';
import { Uploaded } from '../schemas.ts';
import type { Snapshots } from './snapshots.ts';

/** Stores a tar archive of a work directory, and records it. It is done with each piece when it requests the next. */
export type Upload = (archive: AsyncIterable<Uint8Array>, signal: AbortSignal) => Promise<Uploaded>;

export const createUpload =
  ({ driver, clock }: FeatureContext, snapshots: Snapshots): Upload =>
  async (archive, signal) => {
    const stored = await snapshots.storeArchive(archive, signal);
    expectOk(await driver.propose(recordUpload.create({ by: driver.peer.self, at: clock.wall() }, stored)), 'upload');
    return { upload: stored.root, files: stored.files, sizeBytes: stored.sizeBytes };
  };

/**
 * Frees each piece that has a buffer of its own when the next is requested. Left to the garbage collector, the pieces would make it
 * scan the agent's whole heap again and again, which takes as long as encrypting them.
 */
async function* freedAfterUse(body: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  for await (const piece of body) {
    yield piece;
    if (piece.length === piece.buffer.byteLength) freeAnySize(piece);
  }
}

export function inputRoutes(app: Routes, upload: Upload): void {
  app.post(
    '/job-inputs',
    route('operator', "Upload a job's inputs; name the result in the `upload` field of the job", Uploaded, {
      body: bytesOf(TAR_TYPE, 'a tar archive of the work directory; the entry .task-org-stdin is standard input'),
    }),
    (request, reply) => withBody(request, TAR_TYPE, (archive) => upload(freedAfterUse(archive), whileWaited(reply))),
  );
}
