import { MessageChannel } from 'node:worker_threads';
import { WorkerLink } from '../../adapters/worker/worker-link.ts';
import { newFlag, raise } from '../snapshots/flag.ts';
import type { StreamedCapture } from '../snapshots/streamed-capture.ts';
import type { BlobDeps } from './types.ts';
import type { StoredBytes } from '../../ports/chunk-store.ts';

/** The main thread's side of `snapshots/streamed-capture.ts`. Each capture has a thread of its own. */
export function streamCaptureWith(dataKeys: readonly Uint8Array[]): NonNullable<BlobDeps['streamCapture']> {
  return async (parts, send, outer) => {
    const worker = new WorkerLink<StreamedCapture>({ role: 'streamed-capture', options: dataKeys });
    const { port1, port2 } = new MessageChannel();
    const unsent = new Int32Array(new SharedArrayBuffer(4));
    const flag = newFlag();
    const failed = new AbortController();
    const signal = AbortSignal.any([outer, failed.signal]);
    let sending = Promise.resolve();
    port1.on('message', (batch: StoredBytes[]) => {
      sending = sending.then(async () => {
        await send(batch);
        Atomics.sub(unsent, 0, 1);
        Atomics.notify(unsent, 0);
      });
      sending.catch((error: unknown) => failed.abort(error));
    });
    try {
      return { ...(await worker.call('capture', { parts, port: port2, unsent, flag }, signal, [port2])), pauseMs: 0 };
    } catch (error) {
      throw failed.signal.aborted ? failed.signal.reason : error;
    } finally {
      raise(flag, 'aborted');
      port1.close();
      // Not awaited: a read from a failing disk may never return.
      worker.close().catch(() => {});
    }
  };
}
