import { beforeAll, describe, expect, it } from 'vitest';
import type { BackupCutReport } from '#test/campaign/backups/campaign.ts';
import type { DamageReport } from '#test/campaign/damage/report.ts';
import type { RestoreReport } from '#test/campaign/damage/restores.ts';
import type { PowerCutReport } from '#test/campaign/power-cuts/report.ts';
import type { ReplicationReport } from '#test/campaign/replication/report.ts';
import { KINDS } from '#test/campaign/replication/schedule.ts';
import { buildCampaign, campaign } from '#test/fixtures/campaign.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// A short piece of the safety campaign on real hosts. The long one is `npm run campaign`.

const sum = (counts: Readonly<Record<string, number>>): number => Object.values(counts).reduce((a, b) => a + b, 0);

describe.skipIf(lacks('lab'))('the safety campaign on real hosts', () => {
  beforeAll(buildCampaign);

  it('a kill of every kind and 3 partitions lose nothing and double nothing', { timeout: 400_000 }, async () => {
    const { code, report, said } = await campaign([
      '--kills',
      '6',
      '--partitions',
      '3',
      '--freezes',
      '0',
      '--seed',
      'ci',
    ]);
    expect(code, said).toBe(0);
    expect(sum(report.kills)).toBe(6);
    expect(sum(report.partitions)).toBe(3);
    expect(report.overlaps).toEqual([]);
    expect(report.lost).toEqual([]);
    // Every exclusive task ticked, and some had to be started anew.
    expect(report.replicas).toBeGreaterThan(7);
  });

  it('the witness sees the overlaps of a cluster that does not enforce its leases', { timeout: 400_000 }, async () => {
    const { code, report, said } = await campaign([
      '--kills',
      '0',
      '--partitions',
      '2',
      '--freezes',
      '0',
      '--seed',
      'doubles',
      '--no-enforcement',
    ]);
    expect(code, said).toBe(0);
    expect(report.overlaps.length).toBeGreaterThan(0);
  });

  it.skipIf(lacks('postgres', 'program:sqlite3'))(
    '7 power cuts lose no backed-up write',
    { timeout: 400_000 },
    async () => {
      const { code, report, said } = await campaign<PowerCutReport>(['--power-cuts', '7', '--seed', 'ci']);
      expect(code, said).toBe(0);
      expect(report.cuts).toBe(7);
      expect(report.rounds.some(({ restarts }) => restarts > 0)).toBe(true);
      expect(report.rounds.some(({ failovers }) => failovers > 0)).toBe(true);
      expect(report.tasks.filter(({ checks }) => checks > report.rounds.length)).toHaveLength(3);
    },
  );

  const databases = ['program:mariadbd', 'program:mariadb', 'program:sqlite3', 'program:redis-server'] as const;
  describe.skipIf(lacks('postgres', 'file:/dev/fuse', ...databases))('with replicated volumes', () => {
    it('one fault of every kind loses no acknowledged write', { timeout: 920_000 }, async () => {
      const { code, report, said } = await campaign<ReplicationReport>(
        ['replication', '--once', '--seed', 'ci'],
        900_000,
      );
      expect(code, said).toBe(0);
      expect(report.rounds.map(({ kind }) => kind).sort()).toEqual(KINDS.toSorted());
      expect(report.tasks.filter(({ checks }) => checks > 3)).toHaveLength(4);
      expect(report.imagesChecked).toBeGreaterThanOrEqual(8);
    });

    it('a build that acknowledges early loses writes', { timeout: 400_000 }, async () => {
      const faults = ['--kinds', 'primary', '--cuts', '5', '--seed', 'ci'];
      const { code, report, said } = await campaign<ReplicationReport>([
        'replication',
        '--defect',
        'early-ack',
        ...faults,
      ]);
      expect(code, said).toBe(1);
      expect(
        report.tasks.some(({ lost }) => lost > 0),
        said,
      ).toBe(true);
    });
  });

  it.skipIf(lacks('volumes'))('restores replace a file of which no copy is intact', { timeout: 620_000 }, async () => {
    const { code, report, said } = await campaign<RestoreReport>(
      ['damage', '--restores', '--rounds', '9', '--seed', 'ci'],
      600_000,
    );
    expect(code, said).toBe(0);
    expect(report.rounds).toHaveLength(9);
  });

  describe.skipIf(lacks('volumes', 'program:python3'))('the first backup after a power cut', () => {
    it('equals the volume in 5 rounds', { timeout: 620_000 }, async () => {
      const { code, report, said } = await campaign<BackupCutReport>(
        ['backups', '--rounds', '5', '--seed', 'ci'],
        600_000,
      );
      expect(code, said).toBe(0);
      expect(report.rounds).toHaveLength(5);
      expect(
        report.rounds.some(({ hidden }) => hidden > 0),
        said,
      ).toBe(true);
    });

    it('lacks writes in a build that trusts file times', { timeout: 400_000 }, async () => {
      const args = ['backups', '--defect', 'forgets-writes', '--rounds', '5', '--seed', 'ci'];
      const { code, report, said } = await campaign<BackupCutReport>(args);
      expect(code, said).toBe(1);
      expect(report.differing, said).not.toEqual([]);
    });
  });

  describe.skipIf(lacks('volumes', 'program:cc'))('with one damaged copy', () => {
    it('12 rounds lose no write and read no wrong byte', { timeout: 620_000 }, async () => {
      const { code, report, said } = await campaign<DamageReport>(
        ['damage', '--rounds', '12', '--seed', 'ci'],
        600_000,
      );
      expect(code, said).toBe(0);
      expect(report.rounds).toHaveLength(12);
      expect(report.readings).toBeGreaterThanOrEqual(24);
    });

    it('a build without checks serves wrong bytes', { timeout: 400_000 }, async () => {
      const only = ['--only', 'damage=overwrite,region=old-data,copy=idle,power=on,fault=cut-good'];
      const args = ['damage', '--defect', 'no-checks', '--rounds', '2', '--seed', 'ci', ...only];
      const { code, report, said } = await campaign<DamageReport>(args);
      expect(code, said).toBe(1);
      expect(
        report.problems.map(({ kind }) => kind),
        said,
      ).toContain('wrong');
    });
  });
});
