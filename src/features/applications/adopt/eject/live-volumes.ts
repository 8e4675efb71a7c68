import { readdir } from 'node:fs/promises';
import { join } from 'node:path';
import { Type } from 'typebox';
import { partDirectory } from '#adapters/data-dir/data-root.ts';
import { activeVolume } from '#core/state/replicated-volumes.ts';
import type { DataSetId } from '#model/backups.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import { ignoreEnoent, TaskOrgError } from '#model/errors.ts';
import { MEMBER_VOLUMES } from '#model/image-volumes.ts';
import { LIMITS } from '#model/limits.ts';
import { Closed, checker, DataSetIdSchema, Str, Whole } from '#model/record-schemas.ts';
import type { ByteStream, Transport } from '#ports/transport.ts';
import type { ApiContext } from '#services/api/context.ts';
import type { ReplicationService } from '#features/data/replication/service.ts';
import { Link } from '../copy/link.ts';
import { Mirror, measureTree, serveSource } from '../copy/mirror.ts';
import { METHODS } from '../schemas.ts';

// Reads a replicated volume where it is mounted, for an eject that cannot use its backups. Both ends are here.

type Volumes = Pick<ReplicationService, 'keepMounted' | 'giveUpCopy'>;

export interface LiveContext {
  readonly api: ApiContext;
  readonly transport: Transport;
  readonly volumes: Volumes;
  readonly signal: AbortSignal;
}

const checkListing = checker(Closed({ set: DataSetIdSchema, isMeasured: Type.Boolean() }));
const checkEntries = checker(Type.Array(Closed({ path: Str(1024), sizeBytes: Whole() })));
const checkReading = checker(Closed({ set: DataSetIdSchema, part: Type.String({ pattern: '^volume/\\w[\\w.-]*$' }) }));

/** Lists the volumes like the index of a backup would, with one entry below each that stands for all of its files. */
export async function answerListing(volumes: Volumes, payload: Uint8Array, signal: AbortSignal): Promise<Uint8Array> {
  const { set, isMeasured } = readMessage(payload, checkListing, 'a request to list a volume');
  const done = new AbortController();
  const entries: { path: string; sizeBytes: number }[] = [];
  try {
    const top = partDirectory(await volumes.keepMounted(set, done.signal), set, 'volume/');
    const visit = async (names: readonly string[]): Promise<void> => {
      const [directory, path] = [join(top, ...names), ['volume', ...names].join('/')];
      entries.push({ path, sizeBytes: 0 });
      if (names.length < (names[0] === MEMBER_VOLUMES ? 3 : 1))
        for (const name of (await readdir(directory).catch(ignoreEnoent)) ?? []) await visit([...names, name]);
      else if (isMeasured) {
        const { files, bytes } = await measureTree(directory, signal);
        if (files > 1) entries.push({ path: `${path}/*`, sizeBytes: bytes });
      }
    };
    await visit([]);
    return encodeCbor(entries);
  } finally {
    done.abort();
  }
}

/** Serves a part of a volume, which stays mounted until the stream ends. */
export async function serveVolume(volumes: Volumes, payload: Uint8Array, stream: ByteStream): Promise<void> {
  const { set, part } = readMessage(payload, checkReading, 'a request to read a volume');
  const [link, done] = [new Link(stream), new AbortController()];
  try {
    const ask = serveSource(partDirectory(await volumes.keepMounted(set, done.signal), set, part), done.signal);
    for (let question = await link.exchange(''); ;) question = await link.exchange((await ask(question)).answer);
  } finally {
    done.abort();
  }
}

function volumeOf({ api }: LiveContext, set: DataSetId) {
  const volume = activeVolume(api.driver.peer.state(), set);
  if (volume !== undefined) return volume;
  throw new TaskOrgError('refused', `the data of ${set} was replaced meanwhile`, { hint: 'run task-org eject again' });
}

export async function listVolume(ctx: LiveContext, set: DataSetId, isMeasured: boolean) {
  const { api, transport, volumes, signal } = ctx;
  const [{ primary }, payload] = [volumeOf(ctx, set), encodeCbor({ set, isMeasured })];
  const answer = await (primary === api.self
    ? answerListing(volumes, payload, signal)
    : transport.request(primary, METHODS.list, payload, { timeoutMs: LIMITS.dataWorkMs, signal }));
  return readMessage(answer, checkEntries, `the volumes of ${set}`);
}

/** A mirror from a part of a volume, which stays mounted until `ctx.signal` aborts. */
export async function mirrorVolume(ctx: LiveContext, set: DataSetId, part: string, target: string) {
  const { api, transport, volumes, signal } = ctx;
  const { primary, mountId } = volumeOf(ctx, set);
  const link =
    primary === api.self
      ? undefined
      : new Link(await transport.openStream(primary, METHODS.read, encodeCbor({ set, part }), signal));
  await link?.exchange();
  const source = link ? `${set}/${part}` : partDirectory(await volumes.keepMounted(set, signal), set, part);
  const mirror = new Mirror(source, target, { link, readsBack: true });
  signal.addEventListener('abort', () => void mirror.forget());
  return {
    copyAhead: (onProgress: (bytes: number) => void) => mirror.copyAhead(signal, onProgress),
    /** The task must have stopped, and the records must be current. Another mount could have writes that this one lacks. */
    finish: async (): Promise<void> => {
      if (volumeOf(ctx, set).mountId !== mountId)
        throw new TaskOrgError('refused', `${set} has moved during the copy`, { hint: 'run task-org eject again' });
      await mirror.finish(signal);
    },
  };
}
