import { execFile } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { expect, it, onTestFinished } from 'vitest';

const source = (file: string): string => JSON.stringify(new URL(`../../src/adapters/${file}`, import.meta.url).href);

/** Opens a database before each way to start a child, and prints the files that each child had. */
const PROGRAM = `
import { exec, execSync, spawn, spawnSync } from 'node:child_process';
import Module from 'node:module';
import { text } from 'node:stream/consumers';
import { Level } from 'level';
import { withholdDescriptors } from ${source('process/inherited-descriptors.ts')};
import { spawnGated } from ${source('process/spawn-gated.ts')};

const [dir, koffi] = process.argv.slice(1);
const { require } = Module.prototype;
Module.prototype.require = function (name) {
  if (name === 'koffi' && koffi === 'without') throw new Error('not installed');
  return require.call(this, name);
};
const LIST = 'ls -l /proc/self/fd/';
const ways = {
  task: () => {
    const child = spawnGated('/bin/sh', ['-c', 'read go; ' + LIST], { stdio: ['pipe', 'pipe', 'pipe'] });
    child.stdin.end('go');
    return text(child.stdout);
  },
  spawn: () => (withholdDescriptors(), text(spawn('/bin/sh', ['-c', LIST], { stdio: ['ignore', 'pipe'] }).stdout)),
  exec: () => text(exec(LIST).stdout),
  spawnSync: () => spawnSync('/bin/sh', ['-c', LIST], { encoding: 'utf8' }).stdout,
  execSync: () => String(execSync(LIST)),
};
const listings = {};
for (const [name, start] of Object.entries(ways)) {
  const db = new Level(dir + '/' + name);
  await db.open();
  listings[name] = await start();
  await db.close();
}
console.log(JSON.stringify(listings));
`;

it.each(['with', 'without'])("no child gets the database's files, %s koffi", async (koffi) => {
  const dir = mkdtempSync(join(tmpdir(), 'descriptors-'));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  const { stdout } = await promisify(execFile)(process.execPath, ['--input-type=module', '-e', PROGRAM, dir, koffi]);
  const listings = Object.entries(JSON.parse(stdout) as Record<string, string>);
  expect(listings).toHaveLength(5);
  for (const [way, listing] of listings) {
    expect(listing, way).toContain(' 1 -> ');
    expect(listing, way).not.toContain(dir);
  }
});
