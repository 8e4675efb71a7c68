import { readdirSync } from 'node:fs';
import { execFileSync } from 'node:child_process';
import { afterAll, afterEach, beforeAll, describe, expect, test } from 'vitest';
import { createDockerRuntime } from '#adapters/docker/docker-runtime.ts';
import { killTarget } from '#adapters/process/kill-target.ts';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { takeSnapshot } from '#features/data/backup/service/snapshots.ts';
import { dataSetOf } from '#model/backups.ts';
import { clusterId, nodeId } from '#model/ids.ts';
import type { BackupPolicy } from '#model/task-spec.ts';
import type { LocalData } from '#ports/local-data.ts';
import { SILENT_LOG } from '#ports/log.ts';
import type { Runtime } from '#ports/runtime.ts';
import { BASE_SPEC, replicaFrom, nextEvent, run, text } from '#test/contract/runtime-contract.ts';
import { privateEngine } from '#test/fixtures/docker-engine.ts';
import { BUSYBOX, importBusybox } from '#test/fixtures/images.ts';
import { all, never, treesForTest } from '#test/fixtures/trees.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

const SIGNAL = (): AbortSignal => AbortSignal.timeout(100_000);
/** Counts in a variable: only memory has it. */
const COUNTER = 'echo begins; i=0; while :; do i=$((i+1)); echo $i; echo $i >/count; sleep 0.05; done';

const criu = !lacks('soak', 'criu');
const takesUp = !lacks('soak', 'criu-restore');

describe.skipIf(lacks('soak', 'lab'))("a container's memory", () => {
  const { trees, end } = treesForTest();
  let stopEngine: (() => Promise<void>) | undefined;
  let here: Runtime;
  let there: Runtime;

  beforeAll(async () => {
    const engine = await privateEngine(['--bip', '10.95.0.1/24', ...(criu ? ['--experimental'] : [])]);
    const { socketPath } = engine;
    const open = (machine: string): Runtime =>
      createDockerRuntime({
        clusterId: clusterId(`${machine}${process.pid}`),
        nodeId: nodeId(machine),
        socketPath,
        log: SILENT_LOG,
      });
    [here, there] = [open('here'), open('there')];

    stopEngine = engine.stop;
    await importBusybox(socketPath);
  });
  afterEach(async () => {
    for (const runtime of [here, there])
      for (const replica of await runtime.list(SIGNAL())) await runtime.kill(replica.replicaId, SIGNAL());
  });
  afterAll(async () => {
    for (const runtime of [here, there]) await runtime.close();

    await end();
    await stopEngine?.();
  });

  const counter = (name: string, script = COUNTER): DesiredReplica =>
    replicaFrom({
      ...BASE_SPEC,
      ...{ name, runtime: 'docker', image: BUSYBOX, command: ['sh', '-c', script] },
      backup: { everyMs: 1000, copies: 1, keep: 5, before: [], after: [], what: ['volumes', 'layer'] },
    });
  /** What it says until it has counted to `least`. */
  const says = async (runtime: Runtime, replica: DesiredReplica, least: number): Promise<string[]> => {
    const logs = runtime.logs(formatReplicaId(replica), { follow: true, tail: -1, timestamps: false }, SIGNAL());
    return (await text(logs, (all) => Number(all.trim().split('\n').at(-1)) >= least)).trim().split('\n');
  };
  const stopWithMemory = (replica: DesiredReplica): Promise<void> =>
    here.stop(formatReplicaId(replica), { stopSignal: 'SIGKILL', graceMs: 5000, memory: true }, SIGNAL());
  /** Its data goes through a snapshot, as between machines. */
  const move = async (replica: DesiredReplica, next: DesiredReplica): Promise<void> => {
    const { root } = await trees.capture(
      { set: replica.spec.name, parts: await here.dataParts(replica, SIGNAL()), previous: null },
      never,
    );
    await trees.restore(root, await there.dataParts(next, SIGNAL()), never);
  };

  test.skipIf(lacks('soak', 'criu-restore'))('comes along: the program goes on in the middle of its work', async () => {
    const [replica, next] = [counter('goes-on'), counter('goes-on')];
    await here.dataParts(replica, SIGNAL());
    await run(here, replica);
    await says(here, replica, 10);
    await stopWithMemory(replica);
    expect(await here.list(SIGNAL())).toEqual([]);
    await move(replica, next);
    const { observed, targets } = await run(there, next);
    expect(observed).not.toHaveProperty('note');
    const said = await says(there, next, 20);
    expect(said).not.toContain('begins');
    expect(Number(said[0])).toBeGreaterThan(10);
    // It can be fenced as any replica: what was registered before it went on kills it without the engine.
    const exited = nextEvent(there, (event) => event.type === 'exited' && event.replicaId === formatReplicaId(next));
    expect(targets[0] && (await killTarget(targets[0]))).toBe(true);
    expect(await exited.event).toMatchObject({ exitCode: 137 });
    exited.close();
  });

  test.skipIf(lacks('soak', 'criu'))(
    'is saved while it runs, of one instant with its files; it goes on here, and there from that instant',
    async () => {
      const [replica, next] = [counter('both'), counter('both')];
      const parts = await here.dataParts(replica, SIGNAL());
      await run(here, replica);
      await says(here, replica, 10);
      const stamp = {
        ...{ set: dataSetOf('both', 0), taskId: replica.taskId, generation: replica.generation, epochId: '' },
        ...{ parts, root: null, parent: null, settled: false },
      };
      const lacking: string[] = [];
      const policy = replica.spec.backup as BackupPolicy;
      const writer = {
        replicaId: formatReplicaId(replica),
        runtime: here,
        policy,
        onMemoryMissing: (why: string) => void lacking.push(why),
      };
      const local = { write: async () => {} } as unknown as LocalData;
      const { root } = (await takeSnapshot({ trees, local }, stamp, writer, 1, SIGNAL())).taken;
      expect(lacking).toEqual([]);
      const saved = Number(Buffer.concat(await all(trees.read(root, 'layer/count', never))).toString());
      await says(here, replica, saved + 20);
      // Another backup has nothing of it, and neither has the next start here.
      expect((await here.dataParts(replica, SIGNAL())).filter((p) => readdirSync(p.path).length === 0)).toMatchObject([
        { name: 'memory' },
      ]);
      await trees.restore(root, await there.dataParts(next, SIGNAL()), never);
      const { note } = (await run(there, next)).observed;
      if (!takesUp) return expect(note).toContain('began anew');
      expect([saved + 1, saved + 2]).toContain(Number((await says(there, next, saved + 10))[0]));
    },
  );

  test.skipIf(lacks('soak', 'criu'))('is of no use to another program, and nothing is left of it', async () => {
    const replica = counter('changed');
    await here.dataParts(replica, SIGNAL());
    await run(here, replica);
    await says(here, replica, 5);
    await stopWithMemory(replica);
    const changed = counter('changed', `true; ${COUNTER}`);
    await here.dataParts(changed, SIGNAL());
    expect((await run(here, changed)).observed.note).toContain('the task was changed');
    expect((await says(here, changed, 2))[0]).toBe('begins');
    await here.kill(formatReplicaId(changed), SIGNAL());
    expect((await run(here, replica)).observed).not.toHaveProperty('note');
    expect((await says(here, replica, 2))[0]).toBe('begins');
  });

  test.skipIf(lacks('soak', 'criu'))(
    'that cannot be taken up: it begins anew with its data, and says why',
    async () => {
      const replica = counter('damaged');
      await here.dataParts(replica, SIGNAL());
      await run(here, replica);
      await says(here, replica, 5);
      await stopWithMemory(replica);
      const memory = (await here.dataParts(replica, SIGNAL())).find((p) => p.name === 'memory')?.path ?? '';
      execFileSync('sh', ['-c', `rm ${memory}/pages-*.img`]);
      const { note } = (await run(here, replica)).observed;
      expect(note).toContain('began anew, without its memory: ');
      expect((await says(here, replica, 2))[0]).toBe('begins');
    },
  );

  test('that cannot be saved: it is stopped as ever, and the next replica says why', async () => {
    // CRIU leaves connections alone unless the machine's owner says otherwise.
    const busy = counter('busy', `nc -l -p 99 -e sleep 1000 & sleep 0.5; sleep 1000 | nc 127.0.0.1 99 & ${COUNTER}`);
    await here.dataParts(busy, SIGNAL());
    await run(here, busy);
    await says(here, busy, 30);
    await stopWithMemory(busy);
    expect(await here.list(SIGNAL())).toEqual([]);
    await here.dataParts(busy, SIGNAL());
    const { note } = (await run(here, busy)).observed;
    expect(note).toContain(criu ? 'criu: inet: Connected TCP socket' : 'start dockerd with --experimental');
  });
});
