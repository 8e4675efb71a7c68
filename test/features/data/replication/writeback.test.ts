import { existsSync } from 'node:fs';
import { expect, onTestFinished, test, vi } from 'vitest';
import { UNUSED_MS, Writeback } from '#features/data/replication/server/writeback.ts';

function unusedWriteback(): Writeback {
  const writeback = new Writeback();
  onTestFinished(() => writeback.update([], Number.POSITIVE_INFINITY));
  writeback.update([], 0);
  expect(writeback.pid).toBeUndefined();
  return writeback;
}

test('the process that was started ahead of a failover serves the mount', () => {
  const writeback = unusedWriteback();
  writeback.expectMount(0);
  const { pid } = writeback;
  writeback.update([], 1000);
  writeback.update(['/no-such-volume'], 2 * UNUSED_MS);
  expect(pid).toBeDefined();
  expect(writeback.pid).toBe(pid);
});

test('it ends if the failover does not happen, and a later mount gets a new one', async () => {
  const writeback = unusedWriteback();
  writeback.expectMount(0);
  const { pid } = writeback;
  expect(existsSync(`/proc/${pid}`)).toBe(true);
  writeback.update([], UNUSED_MS);
  await vi.waitFor(() => expect(existsSync(`/proc/${pid}`)).toBe(false), { timeout: 20_000 });
  writeback.update(['/no-such-volume'], UNUSED_MS + 1);
  expect(writeback.pid).toBeDefined();
});
