import { mkdirSync, readdirSync, renameSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { DATA_NAME } from './control.ts';

/** Puts the file `DATA_NAME` below a mount. A directory may have been made there while the last mount ended, and its files are kept. */
export function prepareMountPoint(directory: string): void {
  const path = join(directory, DATA_NAME);
  mkdirSync(directory, { recursive: true });
  if (statSync(path, { throwIfNoEntry: false })?.isDirectory()) {
    const isEmpty = readdirSync(path, { recursive: true, withFileTypes: true }).every((one) => one.isDirectory());
    if (isEmpty) rmSync(path, { recursive: true });
    else renameSync(path, `${path}.unmounted-${Date.now()}`);
  }
  writeFileSync(path, '');
}
