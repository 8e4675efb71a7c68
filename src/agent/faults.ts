// What the agent does about errors that nobody caught. A fault in its logic ends it, and the supervisor starts a new one. A broken
// stream, socket or pipe concerns only its own transfer, so a missing handler for one is reported and survived.

const STREAM_CODE = /^(EPIPE|ECONNRESET|ERR_STREAM_\w+|ERR_UNHANDLED_ERROR)$/;

/** Node marks an error that an emitter throws for lack of an 'error' listener with this symbol, to print where it was emitted. */
const wasEmitted = (error: Error): boolean =>
  Object.getOwnPropertySymbols(error).some(({ description }) => description === 'kEnhanceStackBeforeInspector');

const isStreamError = (error: unknown): boolean =>
  error instanceof Error && (wasEmitted(error) || STREAM_CODE.test(String((error as NodeJS.ErrnoException).code)));

export function handleFaults(): void {
  // Whoever read the output is gone; reporting that would fail in the same way.
  for (const output of [process.stdout, process.stderr]) output.on('error', () => {});
  const onFault = (error: unknown): void => {
    const survives = isStreamError(error);
    const what = survives ? 'unhandled stream error; the agent continues' : 'fault in the agent';
    process.stderr.write(`task-org-peer: ${what}: ${error instanceof Error ? error.stack : String(error)}\n`);
    if (!survives) process.exit(1);
  };
  process.on('uncaughtException', onFault).on('unhandledRejection', onFault);
}
