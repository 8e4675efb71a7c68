import { expect, it, onTestFinished } from 'vitest';
import { execOptions, Machine, sh } from './runtime-process-bed.ts';

it("a process task and a command beside it get the task's OOM score, not the peer's", async () => {
  const m = new Machine();
  onTestFinished(() => m.dispose());
  const { replicaId } = await m.start(sh('cat /proc/self/oom_score_adj; exec sleep 1000', { priority: -1000 }));
  expect(await m.line(replicaId, /\d/)).toBe('700');
  expect((await m.exec(replicaId, execOptions(['cat', '/proc/self/oom_score_adj']))).stdout).toBe('700\n');
});
