import { execFileSync } from 'node:child_process';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { homedir, tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, afterEach, beforeEach, expect, it, vi } from 'vitest';
import { loadSettings } from '#agent/settings.ts';
import { createProgram } from '#cli/program.ts';
import { collect, finish } from '#terminal/command.ts';
import { readSecret } from '#terminal/typed-input.ts';

const dir = mkdtempSync(join(tmpdir(), 'typed-input-'));
let printed = '';
beforeEach(() => {
  printed = '';
  vi.spyOn(process.stderr, 'write').mockImplementation((text) => Boolean((printed += text)));
});
afterEach(() => vi.restoreAllMocks());
afterAll(() => rmSync(dir, { recursive: true }));

function parse(flag: string): unknown {
  const program = createProgram();
  const command = program.command('verb').option('--file <file>', '', collect, []);
  command.option('--timezone <zone>').option('--sample <size>').option('--from <source>');
  command.option('--to <dir>').option('--volume <name:path>');
  finish(program, 'task-org');
  program.parse(['verb', flag], { from: 'user' });
  return command.opts();
}

it.each([
  ['--file=~/a', { file: [join(homedir(), 'a')] }, /^$/],
  ['--from=sftp://me@host/~/a', { from: 'sftp://me@host/~/a' }, /^$/],
  ['--data-dir=~/a', { dataDir: join(homedir(), 'a') }, /^$/],
  ['--to=~', { to: homedir() }, /^$/],
  ['--to=./~/a', { to: './~/a' }, /^$/],
  ['--volume=~/a:/b', { volume: `${homedir()}/a:/b` }, /^$/],
  ['--sample=512', { sample: '512' }, /512 means 512 bytes/],
  ['--sample=512b', { sample: '512b' }, /^$/],
  ['--timezone=CST', { timezone: 'CST' }, /America\/Chicago/],
  ['--timezone=Etc/GMT+2', { timezone: 'Etc/GMT+2' }, /means UTC-2/],
  ['--timezone=bst', { timezone: 'Europe/London' }, /here means Europe\/London/],
  ['--timezone=AST', { timezone: 'AST' }, /America\/Anchorage/],
  ['--timezone=GMT', { timezone: 'GMT' }, /^$/],
])('reads %s', (flag, options, warning) => {
  expect(parse(flag)).toMatchObject(options);
  expect(printed).toMatch(warning);
});

it('expands ~ in the files of the settings, and in the data directory unless a peer is there already', () => {
  const { settings } = loadSettings(['--set', 'api.keyFile=~/a'], { TASKORG_CLUSTER_KEY_FILE: '~/a' });
  expect([settings.api.keyFile, settings.clusterKeyFile]).toEqual([join(homedir(), 'a'), join(homedir(), 'a')]);
  expect(loadSettings([], { TASKORG_DATA_DIR: '~/a' })).toMatchObject({ dataDir: join(homedir(), 'a'), warnings: [] });
  mkdirSync(join(dir, '~', 'a'), { recursive: true });
  writeFileSync(join(dir, '~', 'a', 'identity.key'), '');
  const script = `import { expandDataDir } from '${import.meta.resolve('#adapters/host/text-file.ts')}';
    console.log(expandDataDir('~/a'), expandDataDir('~/b'));`;
  const output = execFileSync(process.execPath, ['--input-type=module', '-e', script], { cwd: dir, encoding: 'utf8' });
  expect(output).toBe(`~/a ${homedir()}/b\n`);
});

it.each([
  [Buffer.from('\ufeffhunter2\r\n', 'utf16le'), 'hunter2', false],
  ['akeyb==\n', 'akeyb==', false],
  ['password = hunter2\n', 'password = hunter2', true],
  ['"hunter2"', '"hunter2"', true],
  ['{"a":"hunter2"}', '{"a":"hunter2"}', true],
  ['machine a password hunter2', 'machine a password hunter2', true],
  ['me\nhunter2', 'me\nhunter2', true],
])('reads the secret of file %#', async (content, secret, warns) => {
  writeFileSync(join(dir, 'secret'), content);
  expect(await readSecret('--password-file', join(dir, 'secret'))).toBe(secret);
  expect([printed !== '', printed.includes('hunter2')]).toEqual([warns, false]);
});
