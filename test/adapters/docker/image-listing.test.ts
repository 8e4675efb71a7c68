import { expect, test } from 'vitest';
import type { EngineApi } from '#adapters/docker/engine-api.ts';
import { listImages } from '#adapters/docker/images/engine-images.ts';

const DIGEST = `sha256:${'a'.repeat(64)}`;

// The clean-up takes a name that it has not given for the user's, and would keep such an image for ever.
test.each([
  ['the classic store', ['app:1'], ['app:1']],
  ["containerd's store, after a pull by tag and digest", ['app:1', `app:1@${DIGEST}`], ['app:1']],
  ["containerd's store, after a pull by digest", [`app@${DIGEST}`], []],
  ['an image without a name', ['<none>:<none>'], []],
  ['an engine that sends no list', null, []],
])("an image's references are its tags alone: %s", async (_, RepoTags, references) => {
  const api = { call: async () => [{ Id: DIGEST, Size: 1, RepoTags }] } as unknown as EngineApi;
  expect(await listImages(api, new AbortController().signal)).toEqual([{ id: DIGEST, sizeBytes: 1, references }]);
});
