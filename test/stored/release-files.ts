import { execFileSync } from 'node:child_process';
import { globSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { brotliCompressSync, brotliDecompressSync, constants } from 'node:zlib';
import type { Release } from '#test/fixtures/releases.ts';

// The compressed files in releases/.

type Name = 'data.tar' | 'logs.cbor';

const pathOf = (release: Release, name: Name): string => join(import.meta.dirname, 'releases', release, `${name}.br`);

export const readReleaseFile = (release: Release, name: Name): Buffer =>
  brotliDecompressSync(readFileSync(pathOf(release, name)));

export function writeReleaseFile(release: Release, name: Name, bytes: Uint8Array): void {
  const params = { [constants.BROTLI_PARAM_QUALITY]: 9, [constants.BROTLI_PARAM_LGWIN]: 24 };
  mkdirSync(dirname(pathOf(release, name)), { recursive: true });
  writeFileSync(pathOf(release, name), brotliCompressSync(bytes, { params }));
}

/** Unpacks the release's data into `dir`, and corrects the absolute paths in its data directory. README.md lists the contents. */
export function unpackData(release: Release, dir: string): void {
  execFileSync('tar', ['-x', '--no-same-owner', '-C', dir], { input: readReleaseFile(release, 'data.tar') });
  const origin = readFileSync(join(dir, 'origin'), 'utf8');
  for (const file of globSync(join(dir, 'node1/**/*.json')))
    writeFileSync(file, readFileSync(file, 'utf8').replaceAll(origin, dir));
}
