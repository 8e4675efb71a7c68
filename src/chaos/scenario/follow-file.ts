import { closeSync, openSync, readSync, watch } from 'node:fs';

const CHUNK_BYTES = 64 * 1024;

/**
 * Calls `onLine` with every complete line of a growing file, those already there first, until the returned function is
 * called. Driven by inotify, so `Date.now()` inside the callback is the moment the line was written, give or take the
 * event loop. The file must exist.
 */
export function followFile(path: string, onLine: (line: string) => void): () => void {
  const fd = openSync(path, 'r');
  const buffer = Buffer.alloc(CHUNK_BYTES);
  let offset = 0;
  let rest = '';
  let open = true;
  const drain = (): void => {
    while (open) {
      const length = readSync(fd, buffer, 0, buffer.length, offset);
      if (length === 0) return;
      offset += length;
      const lines = (rest + buffer.toString('utf8', 0, length)).split('\n');
      rest = lines.pop() ?? '';
      for (const line of lines) if (open) onLine(line);
    }
  };
  const watcher = watch(path, drain);
  const stop = (): void => {
    if (!open) return;
    open = false;
    watcher.close();
    closeSync(fd);
  };
  drain();
  return stop;
}
