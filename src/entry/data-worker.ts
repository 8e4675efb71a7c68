import { flushCompileCache } from 'node:module';
import { parentPort, workerData } from 'node:worker_threads';
import type { WorkerStart } from '../adapters/worker/data-worker-file.ts';

// The entry point of the data worker threads, which keep hashing, compression and disk reads off the agent's main thread. The
// role selects what a thread does (adapters/worker/README.md).

const { role, options } = workerData as WorkerStart;
if (parentPort === null) throw new Error('data-worker runs as a worker thread only');

switch (role) {
  case 'chunks': {
    const { serveChunks } = await import('../storage/chunks/store-worker.ts');
    serveChunks(parentPort, options);
    break;
  }
  case 'trees': {
    const { serveTrees } = await import('../storage/snapshots/tree-worker.ts');
    serveTrees(parentPort, options);
    break;
  }
  case 'streamed-capture': {
    const { serveStreamedCapture } = await import('../storage/snapshots/streamed-capture.ts');
    serveStreamedCapture(parentPort, options);
    break;
  }
  case 'reencryption': {
    const { serveReencryption } = await import('../storage/snapshots/reencryption.ts');
    serveReencryption(parentPort, options);
    break;
  }
  case 'images': {
    const { serveImages } = await import('../storage/images/image-worker.ts');
    serveImages(parentPort, options);
    break;
  }
  case 'code': {
    const { serveCode } = await import('../features/code/worker.ts');
    serveCode(parentPort, options);
    break;
  }
  case 'upload': {
    const { serveUpload } = await import('../features/job-files/worker.ts');
    serveUpload(parentPort, options);
    break;
  }
  case 'sealing': {
    const { runSealingHelper } = await import('../storage/chunks/parallel-sealer.ts');
    runSealingHelper(options as Parameters<typeof runSealingHelper>[0]);
    break;
  }
  case 'reading': {
    const { runReadingHelper } = await import('../storage/snapshots/parallel-reader.ts');
    runReadingHelper(options as Parameters<typeof runReadingHelper>[0]);
    break;
  }
  default:
    throw new Error(`no worker has the role "${role}"`);
}
// Otherwise it is written when the thread ends, which wakes the disk of an idle machine or never happens.
flushCompileCache();
