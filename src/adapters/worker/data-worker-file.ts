/** The `workerData` of `src/entry/data-worker.ts`. `role` selects the methods that the worker serves. */
export interface WorkerStart {
  readonly role: string;
  readonly options: unknown;
  /** A worker whose heap grows beyond this is ended, and its calls fail with too_large. */
  readonly heapMib?: number;
}

/** The worker's entry point: beside the running bundle, or its source file when Node runs the sources (tests). */
export const dataWorkerFile = (): URL =>
  import.meta.url.endsWith('.ts')
    ? new URL('../../entry/data-worker.ts', import.meta.url)
    : new URL('./data-worker.js', import.meta.url);
