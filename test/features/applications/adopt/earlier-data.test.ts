import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { describe, expect, it, onTestFinished } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import type { Adoption } from '#core/state/adoptions.ts';
import type { ServiceContainer } from '#features/applications/adopt/docker/inventory.ts';
import { writeOriginals } from '#features/applications/adopt/originals/record.ts';
import { earlierData } from '#features/applications/adopt/plan/earlier-data.ts';

describe('a project whose name an adopted stack has', () => {
  const source = '/nas/proxy/compose.yaml';
  const answers: Record<string, object> = {
    '/v1/stacks/proxy': { name: 'proxy', source },
    '/v1/nodes': { items: [{ id: 'there', name: 'nas' }] },
  };
  const client = { get: async (path: string) => answers[path] } as ApiClient;
  const anonymous = 'a'.repeat(64);
  const Mounts = [{ Name: 'proxy_certs' }, { Name: anonymous, Destination: '/db' }, { Source: '/srv' }];
  async function refusal(
    node: string,
    isRunning: boolean,
    { createdAt = 1, file = source, hasOriginals = false } = {},
  ) {
    const peer = { id: 'here', name: 'pi', dataDir: mkdtempSync(join(tmpdir(), 'earlier-')) };
    onTestFinished(() => rmSync(peer.dataDir, { recursive: true }));
    if (hasOriginals)
      await writeOriginals(peer.dataDir, 'proxy', { version: 1, attempt: '', containers: [], paths: [] });
    const container: object = {
      Mounts,
      Created: new Date(createdAt).toISOString(),
      State: { Running: isRunning },
      Config: { Labels: { 'com.docker.compose.project.config_files': file } },
    };
    const containers = [{ service: 'web', container } as ServiceContainer];
    const adoption = { phase: 'adopted', node, at: 2 } as Adoption;
    return await earlierData(client, peer, { name: 'proxy', containers }, adoption).catch((error: unknown) => error);
  }

  it.each([true, false])('has older data if it was adopted on this machine (running: %s)', async (isRunning) => {
    for (const same of [{}, { createdAt: 3 }, { file: '/moved/compose.yaml' }])
      expect(await refusal('here', isRunning, same)).toMatchObject({
        code: 'already_exists',
        hint: expect.stringContaining('nothing to do'),
      });
  });

  // adopt --all passes over already_exists, and fails with any other code.
  it.each([true, false])('was not adopted if the stack came from another machine (running: %s)', async (isRunning) => {
    expect(await refusal('there', isRunning)).toMatchObject({
      code: 'refused',
      message: expect.stringMatching(/adopted on nas; .* were not adopted/),
      hint: expect.stringMatching(`another name.*name: proxy_certs, name: ${anonymous} .* /db in web.*down without -v`),
    });
  });

  it('is passed over if it is what an earlier adoption left here', async () => {
    expect(await refusal('there', false, { hasOriginals: true })).toMatchObject({ code: 'already_exists' });
  });

  it('was not adopted if it was created later from another file', async () => {
    expect(await refusal('here', true, { createdAt: 3, file: '/pi/proxy/compose.yaml' })).toMatchObject({
      code: 'refused',
      message: expect.stringContaining('from /pi/proxy/compose.yaml, and was not adopted'),
    });
  });
});
