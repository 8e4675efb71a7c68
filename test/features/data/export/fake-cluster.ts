import { hash, randomBytes } from 'node:crypto';
import { Readable } from 'node:stream';
import type { ApiClient } from '#client/api-client.ts';
import type { TakeLiveSnapshot } from '#features/data/backup/service.ts';
import { METHOD_LIVE, serveLiveSnapshot } from '#features/data/export/live-stream.ts';
import type { ExportView } from '#features/data/export/view.ts';
import type { ImageView } from '#features/applications/images/client.ts';
import type { ChunkId } from '#model/backups.ts';
import { encodeCbor } from '#model/cbor.ts';
import { chunkIdOf } from '#model/chunk-id.ts';
import { TaskOrgError } from '#model/errors.ts';
import { frame } from '#model/framing.ts';
import type { ByteStream } from '#ports/transport.ts';
import { Sealing } from '#storage/chunks/sealing.ts';
import { digestsOf, encodeIndex } from '#storage/snapshots/snapshot-format.ts';
import { idsIn } from '#storage/transfer/chunk-messages.ts';
import { encodeChunk } from '#test/fixtures/chunk-frame.ts';

export const DATA_KEY = new Uint8Array(32).fill(7);
export const MONDAY = Date.parse('2026-05-25T08:00:00Z');

/** The API of a cluster as an export sees it. Every machine holds every chunk, except the one called `down`. */
export function fakeCluster() {
  const dataKeys = [Buffer.from(DATA_KEY).toString('base64url')];
  const view: ExportView = { clusterId: 'c1', at: MONDAY, dataKeys, settings: [], tasks: [], removed: [] };
  const chunks = new Map<ChunkId, Uint8Array>();
  const images: ImageView[] = [];
  /** Chunks that were relayed, and images that were described. */
  const asked: string[] = [];
  const failingBackups = new Set<string>();
  const sealing = new Sealing([DATA_KEY]);

  function put(stored: Uint8Array): ChunkId {
    const id = chunkIdOf(hash('sha256', stored, 'buffer'));
    chunks.set(id, stored);
    return id;
  }
  const content = (bytes = 100): ChunkId => put(sealing.seal(randomBytes(bytes)));

  /** A snapshot with a root, an inner node, and a leaf for each chunk. */
  function backup(contents = [content()]) {
    const leaves = contents.map((id) => put(sealing.seal(encodeIndex('leaf', { chunks: digestsOf([id]), rows: [] }))));
    const inner = put(sealing.seal(encodeIndex('branch', { below: digestsOf(leaves) })));
    const parts = [{ name: 'volume/data', level: 1, below: digestsOf([inner]), leftOut: 0 }];
    const root = put(sealing.seal(encodeIndex('root', { parts, files: 1, sizeBytes: 100 })));
    return { root, at: view.at, files: 1, sizeBytes: 100, holders: ['down', 'up'] };
  }

  function addTask(name: string, fields: object = {}, first = backup()) {
    const slot: ExportView['tasks'][number]['data'][number] = { slot: 0, runs: true, isOwn: true, backup: first };
    view.tasks.push({
      id: name,
      name,
      document: { volumes: [], ...fields },
      desired: 'running',
      data: [slot],
      unprotectedPaths: [],
    });
    return slot;
  }

  function describeImage(): Uint8Array[] {
    asked.push('image');
    const layers = [{ diffId: `sha256:${'0'.repeat(64)}`, sizeBytes: 20, blocks: 1 }];
    const block = put(Buffer.from(`layer of ${images[0]?.id}`));
    return [frame(encodeCbor({ config: Buffer.from('{}'), layers, others: [] })), frame(encodeCbor([block]))];
  }

  /** The answer to a request for a snapshot of a running task. A test replaces it. */
  const live: { take: TakeLiveSnapshot } = { take: () => Promise.reject(new Error('no task runs')) };
  async function streamLive(payload: Uint8Array) {
    const frames: Uint8Array[] = [];
    const write = async (bytes: Uint8Array) => void frames.push(bytes);
    const stream = { write, end: async () => {} } as unknown as ByteStream;
    await serveLiveSnapshot(live.take, payload, stream, new AbortController().signal);
    return Readable.from(frames);
  }

  const client = {
    get: async (path: string) => structuredClone(path === '/v1/images' ? { items: images } : view),
    json: async (_method: string, path: string) => {
      if (path.endsWith('/direct') || failingBackups.has(path.split('/')[3] ?? ''))
        throw new TaskOrgError('unreachable', 'its machine is down');
    },
    stream: async (_method: string, path: string, _headers: object, body: string) => {
      if (path.includes('/down/')) throw new TaskOrgError('unreachable', 'no connection');
      const { method, payload } = JSON.parse(body) as { method: string; payload: string };
      if (method === 'image.describe') return Readable.from(describeImage());
      if (method === METHOD_LIVE) return await streamLive(Buffer.from(payload, 'base64url'));
      const ids = idsIn(Buffer.from(payload, 'base64url')).filter((id) => chunks.has(id));
      asked.push(...ids);
      return Readable.from(ids.map((id) => encodeChunk({ id, stored: chunks.get(id) as Uint8Array })));
    },
  } as unknown as ApiClient;
  return { client, view, chunks, images, asked, failingBackups, content, backup, addTask, live };
}
