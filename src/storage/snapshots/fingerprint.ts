import { readdirSync } from 'node:fs';
import type { DataPart } from '../../ports/data-trees.ts';
import { Directories } from './directories.ts';
import { addTerms, hashOf, termOf } from './fingerprint-terms.ts';
import { mountIdentity } from './mount-identity.ts';
import { type FileStat, statAt } from './system-calls.ts';

/** One of `shares` threads' share of the sum in fingerprint-terms.ts. Every thread lists all directories, and examines its share of their entries. */
export function fingerprint(parts: readonly DataPart[], share: number, shares: number, guard: () => void): number {
  let sum = 0;
  for (const part of parts) {
    // Times prove nothing across mounts.
    const mount = mountIdentity(part.path);
    if (mount === undefined) continue;
    const at = new Directories(part.path);
    try {
      if (share === 0) sum = addTerms(sum, hashOf(mount) + termOf('', statAt(at.fd(''), '') as FileStat));
      const waiting = [''];
      for (let path = waiting.pop(); path !== undefined; path = waiting.pop()) {
        const fd = at.fd(path);
        for (const entry of readdirSync(`/proc/self/fd/${fd}`, { encoding: 'latin1', withFileTypes: true })) {
          guard();
          const { name } = entry;
          if (entry.isDirectory()) waiting.push(path === '' ? name : `${path}/${name}`);
          const stat = hashOf(name) % shares === share ? statAt(fd, name) : undefined;
          if (stat !== undefined) sum = addTerms(sum, termOf(name, stat));
        }
      }
    } finally {
      at.close();
    }
  }
  return sum;
}
