import { createWriteStream } from 'node:fs';
import { mkdir } from 'node:fs/promises';
import { join } from 'node:path';
import { pipeline } from 'node:stream/promises';
import { Type } from 'typebox';
import { encodeCbor } from '#model/cbor.ts';
import { TaskOrgError } from '#model/errors.ts';
import { checker } from '#model/record-schemas.ts';
import { bytesOf, route, type Routes } from '#services/api/openapi.ts';
import { whileWaited, withBody } from '#services/api/streaming.ts';
import { isThere } from '#services/api/task-data.ts';
import { commit } from '#services/commit.ts';
import { tryAsk } from '#services/remote/ask-peer.ts';
import type { BlobService } from '#storage/blobs/types.ts';
import type { FeatureContext } from '#features/context.ts';
import { endUpgrade, latestUpgrade, startUpgrade, storeFile, type Upgrade, upgradeMachines } from './core.ts';
import { FILE_TYPE, Installation, InstallationList, Sha256, STORED_FILE, UpgradePlan, UpgradeView } from './model.ts';

const ASK_INSTALLATION = 'upgrade.installation';
const ASK_TIMEOUT_MS = 10_000;
/** Besides the machine that takes the upload. Each upgraded machine becomes a source too. */
const COPIES = 2;
const isInstallation = checker(Installation);

async function ownInstallation(ctx: FeatureContext, { space }: BlobService): Promise<Installation> {
  const installation = (await import('./prepare.ts')).describeInstallation(ctx);
  const { findShortage, needsOf } = await import('./space.ts');
  const needs = installation.format && needsOf(ctx, installation.format, 2);
  const shortage = needs && findShortage(ctx, needs, undefined, (await space.planned()).reclaimableBytes);
  return { ...installation, ...(shortage && { shortage }) };
}

export const answerInstallation = (
  ctx: FeatureContext,
  blobs: BlobService,
  method: string,
): Promise<Uint8Array> | undefined =>
  method === ASK_INSTALLATION ? ownInstallation(ctx, blobs).then(encodeCbor) : undefined;

export function upgradeRoutes(app: Routes, ctx: FeatureContext, blobs: BlobService): void {
  const { driver } = ctx;
  const { peer } = driver;
  const meta = () => ({ by: peer.self, at: ctx.clock.wall() });
  const members = () => [...peer.state().peers.values()].sort((a, b) => a.name.localeCompare(b.name));

  function upgrade(): Upgrade {
    const found = latestUpgrade(peer.state());
    if (found !== undefined) return found;
    throw new TaskOrgError('not_found', 'no upgrade has been started', { hint: 'task-org cluster upgrade RELEASE' });
  }

  function view(): UpgradeView {
    const { id, release, state, timeoutMs } = upgrade();
    const cluster = driver.clusterView();
    const items = members().flatMap(({ nodeId, name }) => {
      const machine = upgradeMachines.get(peer.state(), nodeId);
      const condition = cluster.condition(nodeId);
      const isOff = condition.kind === 'lost' && condition.trialUntil === undefined;
      const presence = condition.kind === 'ok' ? 'online' : isOff ? 'offline' : 'expected';
      return machine ? ({ name, state: machine.state, detail: machine.detail, presence } as const) : [];
    });
    return { id, release: release.id, state, timeoutMs, items };
  }

  app.addContentTypeParser(FILE_TYPE, (_request, payload, done) => done(null, payload));

  app.get('/cluster/upgrade', route('viewer', 'The latest upgrade, and where each machine stands', UpgradeView), view);

  app.get('/cluster/installations', route('admin', 'How each machine is installed', InstallationList), async () => {
    const items = members().map(async ({ nodeId, name }) => {
      const arch = peer.facts().get(nodeId)?.arch;
      const installation =
        nodeId === peer.self
          ? await ownInstallation(ctx, blobs)
          : isThere(peer)(nodeId) &&
            (await tryAsk(ctx.transport, nodeId, ASK_INSTALLATION, isInstallation, { timeoutMs: ASK_TIMEOUT_MS }));
      return { name, ...(arch && { arch }), ...(installation && { installation }) };
    });
    return { items: await Promise.all(items) };
  });

  app.put(
    '/cluster/upgrade/files/:sha256',
    route('admin', 'Upload a file of a release', Type.Object({ copies: Type.Number() }), {
      params: Type.Object({ sha256: Sha256 }),
      body: bytesOf(FILE_TYPE, 'a tarball or .deb with this checksum, of at most 512 MiB'),
    }),
    (request, reply) =>
      withBody(request, FILE_TYPE, async (body) => {
        const { sha256 } = request.params;
        const signal = whileWaited(reply);
        const { verified } = await import('#features/cluster/local-install/client.ts');
        const { ARCHIVE_BYTES, expectSpace } = await import('./space.ts');
        await expectSpace(ctx, blobs.space, [{ dir: ctx.dataDir, bytes: 2 * ARCHIVE_BYTES }], signal);
        const { root, holders } = await blobs.inScratch([STORED_FILE.part], async (parts) => {
          const dir = parts[0]?.path ?? '';
          await mkdir(dir, { recursive: true });
          await pipeline(verified('the upload', sha256, body), createWriteStream(join(dir, STORED_FILE.name)));
          return await blobs.put({ set: 'upgrade', parts, previous: null }, { key: sha256, copies: COPIES }, signal);
        });
        await commit(driver, 'the upload', storeFile.create(meta(), { sha256, root, holders }));
        return { copies: holders.length };
      }),
  );

  app.post(
    '/cluster/upgrade',
    route('admin', 'Upgrade every machine with uploaded files; replaces an earlier upgrade', UpgradeView, {
      body: UpgradePlan,
    }),
    async ({ body }) => {
      await commit(driver, 'the upgrade', startUpgrade.create(meta(), body));
      return view();
    },
  );

  app.delete('/cluster/upgrade', route('admin', 'Upgrade no further machine', UpgradeView), async () => {
    await commit(driver, 'cancelling', endUpgrade.create(meta(), { id: upgrade().id, state: 'cancelled' }));
    return view();
  });
}
