import { lstatSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { list } from './sysfs.ts';

/** Deep enough for /dev/bus/usb/001/002. */
const MAX_DEPTH = 4;
/** The longest device name that facts can carry. */
const MAX_PATH_LENGTH = 128;
/** Terminals, the host's memory, indexes of other devices, and what every container has anyway. */
const NOT_OFFERED =
  /^\/dev\/(?:tty\d*|[pt]ty[a-ep-z][0-9a-f]|vcs\w*|console|ptmx|pts|k?mem|port|cpu|snapshot|char|block|disk|fd|shm|mqueue|hugepages|std(?:in|out|err)|null|zero|full)$/;

/** The character devices that tasks may ask for, with the links to them and the directories that hold them. */
export function readDeviceFiles(root = '/', directory = '/dev', depth = 1): string[] {
  return list(join(root, directory)).flatMap((name) => {
    const path = `${directory}/${name}`;
    if (NOT_OFFERED.test(path) || name.includes(':') || path.length > MAX_PATH_LENGTH) return [];
    try {
      if (!lstatSync(join(root, path)).isDirectory())
        return statSync(join(root, path)).isCharacterDevice() ? [path] : [];
    } catch {
      return []; // unplugged meanwhile, or a dangling link
    }
    const inside = depth < MAX_DEPTH ? readDeviceFiles(root, path, depth + 1) : [];
    return inside.length > 0 ? [path, ...inside] : [];
  });
}
