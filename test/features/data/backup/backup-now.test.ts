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
    { kind, roles: ['master', 'voter'], copies: 0, copiesWanted: 1, fails: true },
    { kind, roles: ['master', 'voter'], copies: 1, copiesWanted: 2, fails: false },
    { kind, roles: ['master', 'voter'], copies: 0, copiesWanted: 0, fails: false },
    { kind, roles: ['master', 'witness'], copies: 0, copiesWanted: 1, fails: false },
  ]),
)(
  'the backup of a $kind with $copies of $copiesWanted copies, among $roles, fails: $fails',
  async ({ kind, roles, fails, ...view }) => {
    const items = [
      { set: 'db.0', id: 'c7e3c4vfexxa', files: 2, sizeBytes: 26, source: 'cellar', holders: [], ...view },
    ];
    const client = {
      json: async () => ({ items, changing: [], warnings: [] }),
      get: async () => ({ items: roles.map((role) => ({ role })) }),
    } as unknown as ApiClient;
    vi.spyOn(process.stdout, 'write').mockReturnValue(true);
    vi.spyOn(process.stderr, 'write').mockReturnValue(true);
    const error = await COMMANDS[kind](client).catch(({ message }: Error) => message);
    vi.restoreAllMocks();
    expect(error).toBe(fails ? 'so far only cellar has this backup of db.0' : undefined);
  },
);
