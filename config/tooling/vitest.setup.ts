import { flushCompileCache, syncBuiltinESMExports } from 'node:module';
import threads, { type WorkerOptions } from 'node:worker_threads';
import * as fc from 'fast-check';
import { afterAll, expect, vi } from 'vitest';

// Every peer that a test starts inherits this, so that no engine contacts a public registry. Tests of pulling turn it on for
// lab hosts, which have no route out, and run a registry of their own.
process.env.TASKORG_IMAGES_REGISTRY = 'never';

// The same cases every time, so that a failure is of the change and not of the day. FC_SEED=$RANDOM looks for others.
fc.configureGlobal({ seed: Number(process.env.FC_SEED ?? 1) });

// The default comparison walks a buffer key by key, which takes seconds per megabyte.
expect.addEqualityTesters([
  (a, b) =>
    a instanceof Uint8Array && b instanceof Uint8Array && a.constructor === b.constructor
      ? Buffer.compare(a, b) === 0
      : undefined,
]);

// The next file may share this process.
afterAll(() => void vi.restoreAllMocks());

// Node writes compiled code when a process exits, but Vitest kills its workers.
afterAll(() => flushCompileCache());

const SOURCE_WORKER = new URL('../../src/entry/data-worker.ts', import.meta.url);
const BUILT_WORKER = new URL('../../dist/data-worker.js', import.meta.url);

// A data worker loads 800 modules from the source, which takes longer than most tests. The bundle starts three times as fast.
// This file runs again for each test file of a shared process.
if (process.env.TEST_DIST_IS_CURRENT === 'true' && threads.Worker.name === 'Worker') {
  threads.Worker = class BuiltWorker extends threads.Worker {
    constructor(file: string | URL, options?: WorkerOptions) {
      super(String(file) === SOURCE_WORKER.href ? BUILT_WORKER : file, options);
    }
  };
  syncBuiltinESMExports();
}
