import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { PREVIOUS_VERSION } from '#test/fixtures/releases.ts';
import { NODES, type Snapshot, UpgradedVolume } from '#test/fixtures/upgraded-volume.ts';

// A cluster of the previous release is upgraded one peer at a time; each test continues from the one before.
// test/soak/replication-upgrade.test.ts upgrades a stopped cluster, and fails over between the releases.

describe.skipIf(lacks('release', 'volumes'))(
  'a replicated volume of the previous release',
  { timeout: 180_000 },
  () => {
    let site: UpgradedVolume;
    let released: Snapshot;
    /** The machine that is upgraded first. */
    let first: number;

    beforeAll(async () => {
      site = new UpgradedVolume();
      await site.start();
    }, 180_000);
    afterAll(() => site?.cluster.dispose());

    test('is copied off-site by the release', async () => {
      await site.addTarget();
      released = await site.snapshot();
      expect(released.id).not.toBe('');
    });

    test('is replicated from the release to an upgraded machine', async () => {
      first = (await site.inSync()).replica;
      await site.db.survives(() => site.switchTo(first, 'current'));
      await site.edit();
      await site.move();
    });

    test('is replicated from an upgraded machine to the release', async () => {
      await site.edit();
      await site.move();
    });

    test('keeps what a downgraded machine wrote to its copy', async () => {
      await site.db.survives(() => site.switchTo(first, 'released'));
      await site.edit();
      await site.db.survives(() => site.switchTo(first, 'current'));
      await site.move();
      expect(await site.version()).toBe(PREVIOUS_VERSION);
    });

    test('fails over with every acknowledged write once the version has risen', async () => {
      await site.db.survives(() => site.switchTo(3 - first, 'current'));
      site.install(3, 'current');
      await site.cluster.stop(3);
      await site.cluster.restart(3);
      await site.untilUpgraded();
      await site.edit();
      await site.failOver();
      await site.db.cli('volume', 'verify', 'db');
    });

    test('is restored from the snapshot of the release, on a target that the upgraded cluster has continued', async () => {
      expect((await site.snapshot()).id).not.toBe(released.id);
      await site.db.cli('offsite', 'verify', 'vault', '--sample', 'all');
      for (const node of NODES) await site.cluster.kill(node);
      await site.expectRestores(released);
    });
  },
);
