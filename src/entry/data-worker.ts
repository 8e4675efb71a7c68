import { flushCompileCache } from 'node:module';
import { parentPort, workerData } from 'node:worker_threads';
import { withholdDescriptors } from '#adapters/process/inherited-descriptors.ts';
import type { WorkerStart } from '#adapters/worker/data-worker-file.ts';

// The entry point of the data worker threads, which keep hashing, compression and disk reads off the agent's main thread. The
// role selects what a thread does (adapters/worker/README.md).

const { role, options } = workerData as WorkerStart;
if (parentPort === null) throw new Error('data-worker runs as a worker thread only');
const port = parentPort;
withholdDescriptors();

const serveDocuments = async (readers: object): Promise<void> =>
  (await import('#adapters/worker/documents.ts')).serveDocuments(port, readers);

const ROLES: Readonly<Record<string, () => Promise<void>>> = {
  chunks: async () => (await import('#storage/chunks/store-worker.ts')).serveChunks(port, options),
  trees: async () => (await import('#storage/snapshots/tree-worker.ts')).serveTrees(port, options),
  'streamed-capture': async () =>
    (await import('#storage/snapshots/streamed-capture.ts')).serveStreamedCapture(port, options),
  reencryption: async () => (await import('#storage/snapshots/reencryption.ts')).serveReencryption(port, options),
  images: async () => (await import('#storage/images/image-worker.ts')).serveImages(port, options),
  code: async () => (await import('#features/compute/code-runs/worker.ts')).serveCode(port, options),
  upload: async () => (await import('#features/compute/job-files/worker.ts')).serveUpload(port, options),
  mirror: async () => (await import('#features/applications/adopt/worker.ts')).serveMirror(port),
  edits: async () => serveDocuments((await import('#features/applications/rolling-updates/worker.ts')).editReaders),
  compose: async () => serveDocuments((await import('#features/applications/compose/worker.ts')).composeReaders),
  strategies: async () => serveDocuments((await import('#features/compute/strategies/worker.ts')).strategyReaders),
  previews: async () => serveDocuments((await import('#features/data/project-volumes/worker.ts')).previewReaders),
  binds: async () => {
    const { loadFolderReader } = await import('#features/data/project-volumes/worker.ts');
    (await loadFolderReader()).serveFolderReader(port);
  },
  sealing: async () => (await import('#storage/chunks/parallel-sealer.ts')).runSealingHelper(options as never),
  reading: async () => (await import('#storage/snapshots/parallel-reader.ts')).runReadingHelper(options as never),
};

const serve = ROLES[role];
if (serve === undefined) throw new Error(`no worker has the role "${role}"`);
await serve();
// Otherwise it is written when the thread ends, which wakes the disk of an idle machine or never happens.
flushCompileCache();
