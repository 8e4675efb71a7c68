import type { Readable } from 'node:stream';
import { createInterface } from 'node:readline';
import { TaskOrgError } from '#model/errors.ts';
import { normalizeImage, registryOf } from '#model/image-reference.ts';
import { platformOf } from '#model/platform.ts';
import { dockerClient } from '../docker-client.ts';
import { type EngineApi, EngineError } from '../engine-api.ts';
import { escapedReference } from './engine-images.ts';
import { type ClusterLogin, credentialsFor, type RegistryAuth } from './registry-credentials.ts';

/** A pull that reports nothing for this long is given up. */
const STALL_MS = 300_000;
const DENIED = /unauthorized|denied|auth(entication|orization| credentials)|forbidden/i;
const RATE_LIMITED = /too ?many ?requests/i;

interface PullMessage {
  readonly id?: string;
  readonly status?: string;
  readonly progressDetail?: { readonly current?: number; readonly total?: number };
  readonly error?: string;
  readonly errorDetail?: { readonly message?: string };
}

/** A broken login must not keep public images from being pulled, so its problem is reported only if the pull fails. */
const login = (
  reference: string,
  signal: AbortSignal,
  clusterLogin: ClusterLogin | undefined,
): Promise<{ auth?: RegistryAuth | undefined; problem?: string }> =>
  credentialsFor(registryOf(reference), signal, process.env, clusterLogin).then(
    (auth) => ({ auth }),
    (error: Error) => ({ problem: error.message }),
  );

/** Throws image_missing with the registry's reason. */
export async function pullImage(
  api: EngineApi,
  reference: string,
  signal: AbortSignal,
  onPercent: (percent: number) => void = () => {},
  clusterLogin?: ClusterLogin,
  platform?: string,
): Promise<void> {
  const { auth, problem } = await login(reference, signal, clusterLogin);
  // Without a tag, the engine would pull every tag of the repository.
  const query = { fromImage: normalizeImage(reference), ...(platform !== undefined && { platform }) };
  try {
    const body = (await dockerClient(api, { signal }).createImage({ ...query, authconfig: auth })) as Readable;
    const stall = setTimeout(() => body.destroy(new Error(`no progress for ${STALL_MS / 1000} s`)), STALL_MS);
    const track = progressTracker(onPercent);
    try {
      for await (const line of createInterface({ input: body })) {
        stall.refresh();
        const message = JSON.parse(line || '{}') as PullMessage;
        const failure = message.errorDetail?.message ?? message.error;
        if (failure !== undefined) throw new Error(failure);
        track(message);
      }
    } finally {
      clearTimeout(stall);
      body.destroy();
    }
  } catch (cause) {
    signal.throwIfAborted();
    if (cause instanceof TaskOrgError) throw cause;
    const reason = (cause as Error).message.replace(/^\(HTTP code \d+\) [^-]*- /, '').trim();
    if (/no space left|quota exceeded/i.test(reason)) {
      const hint = "free some space on the engine's disk; docker image prune removes unused images";
      const full = new TaskOrgError('disk_full', reason, { cause });
      throw new TaskOrgError('image_missing', `cannot pull ${reference}: ${reason}`, { cause: full, hint });
    }
    if ((cause instanceof EngineError && cause.status === 429) || RATE_LIMITED.test(reason)) {
      const registry = registryOf(reference);
      const remedy =
        auth === undefined ? `run docker login ${registry} on this machine as the peer's user, or wait` : 'wait';
      throw new TaskOrgError(
        'image_missing',
        `cannot pull ${reference}: the rate limit of ${registry} is reached: ${reason}`,
        {
          cause,
          hint: `${remedy} until the limit is reset${problem === undefined ? '' : `; no credentials were sent: ${problem}`}`,
        },
      );
    }
    const advice = DENIED.test(reason)
      ? `check the name, or run docker login ${registryOf(reference)} on this machine as the peer's user`
      : 'check the name and the network, or docker load the image on any machine';
    throw new TaskOrgError('image_missing', `cannot pull ${reference}: ${reason}`, {
      cause,
      hint: problem === undefined ? advice : `no credentials were sent: ${problem}`,
    });
  }
}

/** Layers count equally, because their sizes are unknown until their download begins. */
function progressTracker(onPercent: (percent: number) => void): (message: PullMessage) => void {
  const layers = new Map<string, number>();
  let reported = 0;
  return ({ id = '', status, progressDetail }) => {
    if (status === 'Pulling fs layer') layers.set(id, 0);
    else if (status === 'Download complete' && layers.has(id)) layers.set(id, 1);
    else if (status === 'Downloading' && progressDetail?.total)
      layers.set(id, Math.min(1, (progressDetail.current ?? 0) / progressDetail.total));
    else return;
    const percent = Math.floor((100 * [...layers.values()].reduce((sum, done) => sum + done, 0)) / layers.size);
    if (percent <= reported) return;
    reported = percent;
    onPercent(percent);
  };
}

async function distribution(api: EngineApi, reference: string, signal: AbortSignal, clusterLogin?: ClusterLogin) {
  const { auth } = await login(reference, signal, clusterLogin);
  const image = dockerClient(api, { signal }).getImage(escapedReference(reference));
  return await image.distribution(auth ? { authconfig: auth } : {});
}

/** The digest of a tag, as its registry tells the engine. */
export const registryDigest = async (...request: Parameters<typeof distribution>): Promise<string> =>
  (await distribution(...request)).Descriptor.digest;

export async function registryPlatforms(
  api: EngineApi,
  reference: string,
  signal: AbortSignal,
  clusterLogin?: ClusterLogin,
): Promise<readonly string[]> {
  const { Platforms } = await distribution(api, reference, signal, clusterLogin);
  const linux = (Platforms ?? []).filter(({ os, architecture }) => os === 'linux' && /^\w{1,32}$/.test(architecture));
  return [...new Set(linux.map(({ architecture }) => platformOf(architecture)))];
}
