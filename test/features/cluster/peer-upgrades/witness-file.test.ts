import { hash } from 'node:crypto';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, it, onTestFinished, vi } from 'vitest';
import { bytePipe } from '#driver/byte-pipe.ts';
import { upgradeFiles } from '#features/cluster/peer-upgrades/core.ts';
import { STORED_FILE } from '#features/cluster/peer-upgrades/model.ts';
import { fetchFile, sendFile } from '#features/cluster/peer-upgrades/witness-file.ts';
import type { FeatureContext } from '#features/context.ts';
import type { Transport } from '#ports/transport.ts';
import { DataCluster } from '#test/fixtures/data-cluster.ts';
import { bytesOf } from '#test/fixtures/random-trees.ts';
import { never } from '#test/fixtures/trees.ts';

vi.mock('#adapters/worker/worker-link.ts', () => import('#test/fixtures/worker-here.ts'));

it('a witness gets a release from the next machine that can send it', async () => {
  const cluster = new DataCluster(['a', 'b'], 1);
  onTestFinished(() => cluster.machines.end());
  const { peer, blobs } = await cluster.ctx(cluster.machines.add('b'));
  const [source, received] = [cluster.volume('b'), join(cluster.machines.dir, 'received')];
  const bytes = bytesOf(3_000_000, 1);
  const sha256 = hash('sha256', bytes);
  mkdirSync(source);
  writeFileSync(join(source, STORED_FILE.name), bytes);
  const request = { set: 'upgrade', parts: [{ name: STORED_FILE.part, path: source }], previous: null };
  const { root, holders } = await blobs.put(request, { key: sha256, copies: 0 }, never);
  peer.state().tables.set(upgradeFiles.prefix, new Map([[sha256, { root, holders }]]));
  const openStream: Transport['openStream'] = async (to, _method, payload) => {
    if (to === 'a') throw new Error('no answer');
    const [near, far] = bytePipe(() => {});
    sendFile(ctx, blobs, payload, far, never).catch(far.abort);
    return near;
  };
  const ctx = { driver: { peer }, transport: { openStream } } as FeatureContext;

  await fetchFile(ctx, sha256, received, never);
  expect(hash('sha256', readFileSync(join(received, STORED_FILE.name)))).toBe(sha256);
  await expect(fetchFile(ctx, 'f'.repeat(64), received, never)).rejects.toMatchObject({ code: 'unreachable' });
});
