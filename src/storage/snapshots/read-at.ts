import { readSync } from 'node:fs';

/** Fills `into` from the file offset `from`. Returns fewer bytes only at the end of the file. */
export type ReadAt = (into: Uint8Array, from: number) => number;

export const readerOf =
  (fd: number): ReadAt =>
  (into, from) => {
    let done = 0;
    while (done < into.length) {
      const got = readSync(fd, into, done, into.length - done, from + done);
      if (got === 0) break;
      done += got;
    }
    return done;
  };
