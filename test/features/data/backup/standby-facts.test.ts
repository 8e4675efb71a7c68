import { expect, it } from 'vitest';
import type { BackupContext } from '#features/data/backup/service/context.ts';
import { standbyFacts } from '#features/data/backup/service/standby-status.ts';

/** A machine with a complete standby. */
function machine(sizeBytes: number) {
  const state = { dataSets: new Map([['db.0', { backups: [{ sizeBytes, files: 1 }] }]]) };
  const candidates = new Map([['db.0', { refreshed: { sizeBytes, ms: 10 } }]]);
  return {
    peer: { state: () => state },
    reuse: { candidates, scrubs: new Map(), building: new Map() },
  } as unknown as BackupContext;
}

it('reports a large standby, and no light one', () => {
  expect(standbyFacts(machine(2 ** 30))).toEqual([{ set: 'db.0', percent: 100 }]);
  expect(standbyFacts(machine(2 ** 20))).toEqual([]);
});
