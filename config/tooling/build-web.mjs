// Builds the web page with vite. The result is cached under a hash of its inputs, so most builds only copy it.
import { createHash } from 'node:crypto';
import { cpSync, existsSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { gzipSync } from 'node:zlib';
import { importedFile } from './imported-file.mjs';

const ROOT = 'src/web';

function hashInputs() {
  const hash = createHash('sha256').update(readFileSync(new URL(import.meta.url)));
  hash.update(readFileSync('package-lock.json'));
  const names = readdirSync(ROOT, { recursive: true }).filter((name) => /\.\w+$/.test(name));
  const files = new Set(names.sort().map((name) => join(ROOT, name)));
  // The loop also visits the imports that it adds.
  for (const file of files) {
    const text = readFileSync(file, 'utf8');
    hash.update(`${file}\0${text}\0`);
    for (const [, path] of text.matchAll(/^(?:import|export) (?!type )[^;]*?from '([.#][^']+)';/gm))
      files.add(importedFile(file, path));
  }
  return hash.digest('hex').slice(0, 24);
}

export async function buildWeb(target) {
  const cached = resolve('node_modules/.cache/web', hashInputs());
  if (!existsSync(cached)) {
    const outDir = `${cached}.${process.pid}`;
    const { build } = await import('vite');
    await build({
      root: ROOT,
      // A reverse proxy may serve the page below a path.
      base: './',
      configFile: false,
      logLevel: 'warn',
      oxc: { jsx: { runtime: 'automatic', importSource: 'preact', development: false } },
      build: {
        outDir,
        emptyOutDir: true,
        assetsInlineLimit: 0,
        reportCompressedSize: false,
        license: { fileName: 'licenses.md' },
      },
    });
    for (const name of readdirSync(join(outDir, 'assets'))) {
      const file = join(outDir, 'assets', name);
      writeFileSync(`${file}.gz`, gzipSync(readFileSync(file), { level: 9 }));
    }
    try {
      renameSync(outDir, cached);
    } catch (error) {
      // A concurrent build may have finished first.
      rmSync(outDir, { recursive: true });
      if (!existsSync(cached)) throw error;
    }
  }
  cpSync(cached, target, { recursive: true });
}
