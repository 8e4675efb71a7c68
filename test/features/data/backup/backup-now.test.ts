import { expect, it, vi } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { backUpNow } from '#features/data/backup/cli/backup/now.ts';
import { backUpStack } from '#features/data/backup/cli/backup/stack.ts';

const COMMANDS = {
  task: (client: ApiClient) => backUpNow(client, ['db'], false),
  stack: (client: ApiClient) => backUpStack(client, 'shop'),
};

it.each(
  (['task', 'stack'] as const).flatMap((kind) => [
    { kind, holders: ['cellar'], copies: 0, copiesWanted: 1, warns: true },
    { kind, holders: ['attic', 'cellar'], copies: 1, copiesWanted: 2, warns: false },
    { kind, holders: ['cellar'], copies: 0, copiesWanted: 0, warns: false },
  ]),
)('the backup of a $kind on $holders, with $copiesWanted wanted, warns: $warns', async ({ kind, warns, ...view }) => {
  const items = [{ set: 'db.0', id: 'c7e3c4vfexxa', files: 2, sizeBytes: 26, source: 'cellar', ...view }];
  const client = { json: async () => ({ items, changing: [], warnings: [] }) } as unknown as ApiClient;
  vi.spyOn(process.stdout, 'write').mockReturnValue(true);
  const stderr = vi.spyOn(process.stderr, 'write').mockReturnValue(true);
  await COMMANDS[kind](client);
  const printed = stderr.mock.calls.join('');
  vi.restoreAllMocks();
  expect(printed.includes('so far only cellar has this backup of db.0')).toBe(warns);
});
