// Builds the client as CommonJS chunks, which src/cli/chunk-loader.ts runs with cached code.
import { writeFile } from 'node:fs/promises';
import { basename } from 'node:path';
import { build, transform } from 'esbuild';

/** Returns the name of the chunk with `main`. esbuild splits only ES modules, so each chunk is converted afterwards. */
export async function buildClient(options) {
  const { outputFiles } = await build({
    ...options,
    entryPoints: ['src/cli/main.ts'],
    entryNames: 'client-[hash]',
    chunkNames: 'client.[name]-[hash]',
    legalComments: 'eof',
    sourcemap: 'inline',
    write: false,
  });
  await Promise.all(outputFiles.map(writeAsCommonJs));
  return outputFiles.map(({ path }) => basename(path)).find((name) => name.startsWith('client-'));
}

async function writeAsCommonJs({ path, text }) {
  const { code, map } = await transform(text, {
    format: 'cjs',
    supported: { 'dynamic-import': false },
    define: { 'import.meta': 'importMeta' },
    banner: '"use strict";',
    minifyWhitespace: true,
    legalComments: 'eof',
    sourcemap: 'external',
    sourcesContent: false,
  });
  await writeFile(path, code);
  await writeFile(`${path}.map`, map);
}
