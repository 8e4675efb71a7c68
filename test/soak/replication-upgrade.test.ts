import { execFile } from 'node:child_process';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { describe, onTestFinished, test } from 'vitest';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { PREVIOUS_RELEASE, type Release, releaseDist } from '#test/fixtures/releases.ts';
import { NODES, UpgradedVolume } from '#test/fixtures/upgraded-volume.ts';

// The longer cases of test/soak/upgrade/replication.test.ts.

async function startSite(release: Release): Promise<UpgradedVolume> {
  const site = new UpgradedVolume(release);
  onTestFinished(() => site.cluster.dispose());
  await site.start();
  await site.addTarget();
  return site;
}

describe.skipIf(lacks('soak', 'release', 'volumes'))('a replicated volume', { timeout: 600_000 }, () => {
  // Each of these two releases has its own layout of a copy.
  test.each([
    ['0.3.0', 'shut down'],
    ['0.3.0', 'killed'],
    ['0.6.0', 'killed'],
  ] as const)('of %s is whole after its cluster was %s and upgraded', async (release, how) => {
    const site = await startSite(release);
    const { cluster, db } = site;
    const released = await site.snapshot();
    await site.edit();
    const { primary, replica } = await site.inSync();
    if (how === 'killed') await Promise.all(NODES.map((node) => cluster.kill(node)));
    else
      for (const node of [replica, primary, 3]) {
        cluster.fleet.setReachable([node], false);
        const peer = join(releaseDist(release), 'task-org-peer.js');
        await promisify(execFile)(process.execPath, [peer, '--data-dir', cluster.dataDir(node), '--shutdown']);
      }
    for (const node of NODES) site.install(node, 'current');
    await Promise.all(NODES.map((node) => cluster.restart(node)));
    await site.untilUpgraded();
    await site.expectWhole();
    await site.edit();
    await site.failOver();
    await db.cli('volume', 'verify', 'db');
    const upgraded = await site.snapshot();
    for (const node of NODES) await cluster.kill(node);
    for (const snapshot of [released, upgraded]) await site.expectRestores(snapshot);
  });

  test('stays mounted while its primary changes release, and fails over in both directions', async () => {
    const site = await startSite(PREVIOUS_RELEASE);
    const { primary } = await site.inSync();
    for (const build of ['current', 'released', 'current'] as const) {
      await site.db.survives(() => site.switchTo(primary, build));
      await site.edit();
    }
    await site.failOver();
    await site.edit();
    await site.failOver();
    await site.db.cli('volume', 'verify', 'db');
    const mixed = await site.snapshot();
    for (const node of NODES) await site.cluster.kill(node);
    await site.expectRestores(mixed);
  });
});
