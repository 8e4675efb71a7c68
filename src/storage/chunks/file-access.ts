import type { StoreHost } from './host.ts';
import { codeOf, storeError } from './layout.ts';
import { STORED_BYTES } from './sealing.ts';

// The file of one chunk: read whole, and its time.

/**
 * Undefined when it is not there; `unreadable` when the disk fails on it, or when it is larger than any chunk. Into a buffer of its own,
 * unless it is given one that holds any chunk.
 */
export function readWhole(
  host: StoreHost,
  path: string,
  into?: Buffer<ArrayBuffer>,
): Buffer<ArrayBuffer> | 'unreadable' | undefined {
  let fd: number | undefined;
  try {
    fd = host.openSync(path, 'r');
    const { size } = host.fstatSync(fd);
    if (size > STORED_BYTES) return 'unreadable';
    const bytes = into ?? Buffer.allocUnsafeSlow(size);
    let filled = 0;
    for (let got = 1; got > 0 && filled < size; filled += got)
      got = host.readSync(fd, bytes, filled, size - filled, filled);
    return bytes.subarray(0, filled);
  } catch (cause) {
    if (codeOf(cause) === 'ENOENT') return undefined;
    if (codeOf(cause) === 'EIO') return 'unreadable';
    throw storeError(cause, `reading ${path}`);
  } finally {
    if (fd !== undefined) host.closeSync(fd);
  }
}

export function setTime(host: StoreHost, path: string): void {
  const now = new Date(host.wall());
  host.utimesSync(path, now, now);
}

/** The time of a chunk's file says when it was last wanted: the collector's grace runs from there. False when it is not there. */
export function touch(host: StoreHost, path: string): boolean {
  if (!host.existsSync(path)) return false;
  try {
    setTime(host, path);
    // The system finds the file first and sets its time then: in between, the collector may have looked at the old time.
    return host.existsSync(path);
  } catch (cause) {
    // The collector was faster: see sweep.ts.
    if (codeOf(cause) === 'ENOENT') return false;
    throw storeError(cause, `touching ${path}`);
  }
}
