import { describe, expect, it } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import type { Adoption } from '#core/state/adoptions.ts';
import type { ServiceContainer } from '#features/applications/adopt/docker/inventory.ts';
import { earlierData } from '#features/applications/adopt/plan/earlier-data.ts';

describe('a project whose name an adopted stack has', () => {
  const answers: Record<string, object> = {
    '/v1/stacks/proxy': { name: 'proxy' },
    '/v1/nodes': { items: [{ id: 'there', name: 'nas' }] },
  };
  const client = { get: async (path: string) => answers[path] } as ApiClient;
  const peer = { id: 'here', name: 'pi', dataDir: '/data' };
  const refusal = (node: string, isRunning: boolean) => {
    const containers = [{ container: { State: { Running: isRunning } } } as ServiceContainer];
    const adoption = { phase: 'adopted', node } as Adoption;
    return earlierData(client, peer, { name: 'proxy', containers }, adoption).catch((error: unknown) => error);
  };

  it.each([true, false])('has older data if it was adopted on this machine (running: %s)', async (isRunning) => {
    expect(await refusal('here', isRunning)).toMatchObject({
      code: 'already_exists',
      hint: expect.stringContaining('nothing to do'),
    });
  });

  // adopt --all passes over already_exists, and fails with any other code.
  it.each([
    [true, 'refused'],
    [false, 'already_exists'],
  ])('may be a separate one if the stack came from another machine (running: %s)', async (isRunning, code) => {
    expect(await refusal('there', isRunning)).toMatchObject({
      code,
      message: expect.stringContaining('adopted on nas'),
      hint: expect.stringMatching(/another name.*name: proxy_data/),
    });
  });
});
