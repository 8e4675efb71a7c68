import { spawn } from 'node:child_process';
import { json } from 'node:stream/consumers';
import type { ApiClient } from '#client/api-client.ts';
import { queryString } from '#client/query-string.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { note, printWarnings } from '#terminal/output.ts';
import type { Project } from '../loader/load-project.ts';
import { imageOf } from '../translate/names.ts';
import { buildImages, exitCodeOf } from './build.ts';

/** Builds on the local engine. A peer that is reached over the network may have another engine, so it is sent the images. */
export async function buildForPeer(client: ApiClient, project: Project, services: readonly string[]): Promise<void> {
  const put = async (image: string, archive?: AsyncIterable<Uint8Array>): Promise<void> => {
    const route = `/v1/images/archive${queryString({ image, dryRun: archive === undefined })}`;
    const answer = await client.stream('PUT', route, { 'content-type': 'application/x-tar' }, archive ?? '');
    printWarnings(((await json(answer)) as { warnings: string[] }).warnings);
  };
  let images = client.isLocal ? [] : [...new Set(services.map((service) => imageOf(project, service)))];
  // A refusal should come before minutes of building.
  await Promise.all(images.map((image) => put(image))).catch((error: unknown) => {
    if (!hasCode(error, 'no_runtime')) throw error;
    printWarnings(['this peer has no engine, so the cluster gets only images built on its machines']);
    images = [];
  });
  await buildImages(project, services);
  for (const image of images) {
    note(`uploading ${image}`);
    await put(image, saved(image));
  }
}

async function* saved(image: string): AsyncGenerator<Uint8Array> {
  const docker = spawn('docker', ['save', '--', image], { stdio: ['ignore', 'pipe', 'inherit'] });
  const exit = exitCodeOf(docker, `save ${image}`, 'install the Docker CLI');
  exit.catch(() => {}); // thrown below
  yield* docker.stdout;
  if ((await exit) !== 0) throw new TaskOrgError('runtime_failed', `docker save ${image} failed; nothing was deployed`);
}
