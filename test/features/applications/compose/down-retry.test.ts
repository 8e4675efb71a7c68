import { expect, it, onTestFinished, vi } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { down } from '#features/applications/compose/cli/down.ts';
import { localOptions } from '#features/applications/compose/cli/local-options.ts';
import { NO_MASTER_CODES, TaskOrgError } from '#model/errors.ts';

it('down waits for a master, and reports any other error at once', async () => {
  const stderr = vi.spyOn(process.stderr, 'write').mockReturnValue(true);
  onTestFinished(() => stderr.mockRestore());
  const errors = [...NO_MASTER_CODES, 'busy' as const].map((code) => new TaskOrgError(code, code));
  const client = {
    get: async () => ({ items: [] }),
    json: () => Promise.reject(errors.shift()),
  } as unknown as ApiClient;
  await expect(down(client, localOptions({ file: [], projectName: 'notes' }), {})).rejects.toThrow('busy');
  expect(errors).toEqual([]);
});
