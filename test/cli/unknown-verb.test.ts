import { expect, it, onTestFinished, vi } from 'vitest';
import { main } from '#cli/main.ts';
import { createProgram } from '#cli/program.ts';
import { commandsFor, KNOWN_WORDS } from '#cli/unknown-verb.ts';
import { VERBS } from '#cli/verbs.ts';

const pathsFor = async (word: string) => (await commandsFor(word, createProgram())).map(([path]) => path);

it.each([
  ['upgrade', 'cluster upgrade'],
  ['cp', 'compose cp'],
  ['chaos', 'scenario run'],
  ['drain', 'node drain'],
  ['reboot', 'cluster reboot'],
])('%s leads to %s', async (word, path) => {
  expect(await pathsFor(word)).toContain(path);
});

it('a typing error leads nowhere', async () => {
  expect(await pathsFor('statsu')).toEqual([]);
});

it('every known word is no command itself, and leads only to commands that exist', async () => {
  const verbs = Object.values(VERBS).flatMap((group) => group.map(([name]) => name));
  expect(KNOWN_WORDS.filter((word) => verbs.includes(word))).toEqual([]);
  for (const word of KNOWN_WORDS)
    for (const [path, description] of await commandsFor(word, createProgram())) expect(description, path).not.toBe('');
});

it.each([
  ['backup restore db', 'restore NAME --backup ID'],
  ['--host unix:/none volume promote db 4x7aqz2ldm3e', 'restore TASK --backup ID'],
  ['volume restore --help', 'restore TASK:PATH'],
  ['offsite restore cloud db', 'restore NAME --from TARGET'],
])('%s fails with one line that names the restore command', async (line, command) => {
  const write = vi.spyOn(process.stderr, 'write').mockReturnValue(true);
  const { argv } = process;
  onTestFinished(() => {
    process.argv = argv;
    process.exitCode = undefined;
    write.mockRestore();
  });
  process.argv = ['node', 'task-org', ...line.split(' ')];
  await main();
  expect(process.exitCode).toBe(2);
  expect(write.mock.calls).toEqual([
    [expect.stringMatching(`^Error: unknown command .* Use task-org ${command}.*\n$`)],
  ]);
});
