// Usage: node make-data.mjs [DIRECTORY]
// Writes one part for each of three edges. An edge trains on only three or four digits, so it cannot learn the task alone.
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { makePictures } from './digits.mjs';

const [directory = 'data'] = process.argv.slice(2);
const PARTS = { 'edge-0': [0, 3, 6, 9], 'edge-1': [1, 4, 7], 'edge-2': [2, 5, 8], coordinator: [] };

mkdirSync(directory, { recursive: true });
for (const [name, digits] of Object.entries(PARTS)) {
  const part = { training: makePictures(100, digits), validation: makePictures(30) };
  writeFileSync(join(directory, `${name}.json`), JSON.stringify(part));
}
