import { createRequire } from 'node:module';

const koffi = createRequire(import.meta.url)('koffi') as typeof import('koffi');

export interface Poll {
  start(): void;
  stop(): void;
  close(): void;
}

/** Calls `onReady` while the descriptor is readable or has failed. */
export function pollReadable(fd: number, onReady: () => void): Poll {
  const callback = (): void => {
    // koffi calls this outside a callback scope, so Node would leave promises and ticks pending until another event.
    setImmediate(() => {});
    onReady();
  };
  const handle = koffi.node.poll(fd, { readable: true }, callback);
  return {
    start: () => handle.start({ readable: true }, callback),
    stop: () => handle.stop(),
    close: () => handle.close(),
  };
}
