import { rm } from 'node:fs/promises';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { Capture, CaptureRequest, DataTrees } from '#ports/data-trees.ts';
import { pausesOf } from '#driver/pause-watch.ts';
import type { Pausable } from './group-writers.ts';

/** The longest pause for saving memory. After that the replica resumes and only its data is backed up. */
const MAX_MEMORY_PAUSE_MS = 20_000;

export interface MemoryCapture extends Pausable {
  /** Called with the reason if the memory is not in the snapshot. */
  readonly onMemoryMissing: (why: string) => void;
}

/**
 * Captures a running replica's memory and data at one instant, or only its data if the memory cannot be saved. The
 * replica is paused while its memory is dumped and read.
 */
export async function captureWithMemory(
  trees: Pick<DataTrees, 'capture'>,
  request: CaptureRequest,
  { replicaId, runtime, onMemoryMissing }: MemoryCapture,
  signal: AbortSignal,
): Promise<Capture> {
  // Capture the data first, so that few changes are left to read during the long pause.
  const data = await trees.capture(request, signal);
  const inTime = AbortSignal.any([signal, AbortSignal.timeout(MAX_MEMORY_PAUSE_MS)]);
  let memory: string | undefined;
  try {
    if (runtime.saveMemory === undefined || request.parts.every((part) => part.name !== 'memory'))
      throw new TaskOrgError('refused', 'that begins with its next start');
    await pausesOf(runtime).pause(replicaId, inTime, { forMemory: true });
    const path = await runtime.saveMemory(replicaId, inTime);
    memory = path;
    const parts = request.parts.map((part) => (part.name === 'memory' ? { ...part, path } : part));
    return await trees.capture({ set: request.set, parts, previous: data.root }, inTime);
  } catch (error) {
    signal.throwIfAborted();
    onMemoryMissing(
      inTime.aborted ? `it takes longer than ${MAX_MEMORY_PAUSE_MS / 1000} s` : toTaskOrgError(error).message,
    );
    return data;
  } finally {
    await pausesOf(runtime).resume(replicaId);
    if (memory !== undefined) await rm(memory, { recursive: true, force: true });
  }
}
