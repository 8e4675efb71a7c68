import { expect, it, onTestFinished, vi } from 'vitest';
import { parse } from 'yaml';
import { EngineApi, EngineError } from '#adapters/docker/engine-api.ts';
import { composeFileOf } from '#features/applications/adopt/docker/compose-file.ts';
import { inspectAll } from '#features/applications/adopt/docker/inventory.ts';

it("takes the image of a container's tag if the engine has dropped the one that it runs", async () => {
  const answers: Record<string, object> = {
    '/containers/c/json': { Name: '/c', Image: 'sha256:old', Config: { Image: 'app' } },
    '/images/app/json': { Id: 'sha256:new' },
  };
  const call = vi.spyOn(EngineApi.prototype, 'call').mockImplementation(async ({ path }) => {
    if (answers[path] === undefined) throw new EngineError(404, 'No such image');
    return answers[path];
  });
  expect(await inspectAll([{ Id: 'c' }] as never, 'app')).toMatchObject([
    { image: { Id: 'sha256:new' }, isImageGone: true },
  ]);
  call.mockRestore();
});

const MAC = '02:00:00:00:00:01';

it.each([
  ['Docker 29, which has it only for API 1.51', {}, { MacAddress: MAC }, MAC],
  ['Docker 29, if the engine chose it', {}, {}, undefined],
  ['Docker 27, which refuses API 1.51', { MacAddress: MAC }, undefined, MAC],
])('writes the MAC address that a user chose, with %s', async (_, latest, versioned, expected) => {
  const NetworkSettings = { Networks: { bridge: { MacAddress: MAC } } };
  const container = { Id: 'c', Name: '/c', Image: 'app', HostConfig: {}, Mounts: [], NetworkSettings };
  const answers: Record<string, object | undefined> = {
    '/containers/c/json': { ...container, Config: { Image: 'app', ...latest } },
    '/v1.51/containers/c/json': versioned && { ...container, Config: { Image: 'app', ...versioned } },
    '/images/app/json': {},
  };
  const call = vi.spyOn(EngineApi.prototype, 'call').mockImplementation(async ({ path }) => {
    if (answers[path] === undefined) throw new EngineError(400, 'the client is too new');
    return answers[path];
  });
  onTestFinished(() => call.mockRestore());
  const { text } = composeFileOf('shop', await inspectAll([{ Id: 'c' }] as never, 'app'));
  expect(parse(text).services.app.mac_address).toBe(expected);
});
