import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { createDockerRuntime } from '#adapters/docker/docker-runtime.ts';
import type { LocalStamp } from '#core/backup/start.ts';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { takeSnapshot } from '#features/data/backup/service/snapshots.ts';
import { type DataPart, dataSetOf } from '#model/backups.ts';
import { clusterId, nodeId } from '#model/ids.ts';
import { SILENT_LOG } from '#ports/log.ts';
import type { LocalData } from '#ports/local-data.ts';
import type { Runtime } from '#ports/runtime.ts';
import { EngineApi } from '#test/fixtures/plain-engine-api.ts';
import { BASE_SPEC, replicaFrom, run, text } from '#test/contract/runtime-contract.ts';
import { privateEngine, type TestEngine, testEngine } from '#test/fixtures/docker-engine.ts';
import { BUSYBOX, importBusybox } from '#test/fixtures/images.ts';
import { all, never, treesForTest } from '#test/fixtures/trees.ts';
import { lacks, skipWithoutEngine } from '#test/fixtures/prerequisites.ts';

const IMAGE = 'taskorg-test/layered:1';
const SIGNAL = (): AbortSignal => AbortSignal.timeout(50_000);

/** Changes what the image has, once; counts its starts; says what is there; then counts in its layer and in its volume. */
const SCRIPT = `if [ ! -e /root/starts ]; then
  rm /gone; rm -r /replaced; mkdir /replaced; echo new >/replaced/new; echo more >>/kept/changed; ln -s /kept/changed /root/link
fi
echo start >>/root/starts
ls -d /gone /replaced/* /kept/* /root/*; cat /kept/changed; wc -l </root/starts; cat /n /data/n; echo ready
i=$(cat /n); while :; do i=$((i+1)); echo $i >/n.new; mv /n.new /n; echo $i >/data/n.new; mv /data/n.new /data/n; sleep 0.01; done`;
const FILES = ['/kept/changed', '/kept/same', '/replaced/new', '/root/link', '/root/starts'];

const dir = mkdtempSync(join(tmpdir(), 'tolayer-'));
afterAll(() => rmSync(dir, { recursive: true, force: true }));

const engines: [string, TestEngine | undefined][] = [["the engine's own storage", await testEngine()]];
// Engines from 24 on can leave containers to containerd, which keeps their files elsewhere.
if (!lacks('lab', 'engine-24')) {
  writeFileSync(join(dir, 'daemon.json'), '{"features":{"containerd-snapshotter":true}}');
  const args = ['--config-file', join(dir, 'daemon.json'), '--bip', '10.97.0.1/24'];
  engines.push(["containerd's snapshots", await privateEngine(args)]);
}

describe.each(engines)("a container's writable layer, in %s", (_name, engine) => {
  if (engine === undefined) {
    skipWithoutEngine('is captured and restored');
    return;
  }
  const { socketPath } = engine;
  const api = new EngineApi(socketPath);
  const { trees, end } = treesForTest();
  /** One cluster each: on one engine they are told apart as machines are. */
  const open = (machine: string): Runtime =>
    createDockerRuntime({
      clusterId: clusterId(`${machine}${process.pid}`),
      nodeId: nodeId(machine),
      socketPath,
      log: SILENT_LOG,
    });
  const [here, there] = [open('here'), open('there')];
  const commit = async (script: string): Promise<void> => {
    const { observed } = await run(
      here,
      replicaFrom({ ...BASE_SPEC, runtime: 'docker', image: BUSYBOX, command: ['sh', '-c', script] }),
    );
    await api.call('POST', `/containers/${observed.handle}/wait`);
    await api.call('POST', `/commit?container=${observed.handle}&repo=taskorg-test/layered&tag=1`);
    await here.kill(observed.replicaId, SIGNAL());
  };

  beforeAll(async () => {
    await importBusybox(socketPath);
    await commit(
      'mkdir /replaced /kept; echo 0 >/n; for f in /gone /replaced/old /kept/same /kept/changed; do echo old >$f; done',
    );
  });
  afterAll(async () => {
    for (const runtime of [here, there]) {
      for (const replica of await runtime.list(SIGNAL())) await runtime.kill(replica.replicaId, SIGNAL());
      await runtime.close();
    }
    const { Volumes } = (await api.call('GET', '/volumes')) as { Volumes: { Name: string }[] | null };
    for (const { Name } of Volumes ?? [])
      if (/^taskorg-(here|there)/.test(Name)) await api.call('DELETE', `/volumes/${Name}`);
    api.close();
    await end();
    await engine.stop();
  });

  const policy = {
    everyMs: 1000,
    copies: 1,
    keep: 5,
    before: [],
    after: [],
    what: ['volumes', 'layer'] as ('volumes' | 'layer')[],
  };
  const layered = (name: string, image = IMAGE): DesiredReplica =>
    replicaFrom({
      ...BASE_SPEC,
      name,
      runtime: 'docker',
      image,
      command: ['sh', '-c', SCRIPT],
      volumes: [{ name: 'data', path: '/data', readOnly: false }],
      backup: policy,
    });
  const stampOf = (replica: DesiredReplica, parts: readonly DataPart[]): LocalStamp => ({
    ...{ set: dataSetOf(replica.spec.name, 0), taskId: replica.taskId, generation: replica.generation, epochId: '' },
    ...{ parts, root: null, parent: null, settled: false },
  });
  const local = { write: async () => {} } as unknown as LocalData;
  /** What the container says of itself once it stands. */
  const start = async (runtime: Runtime, replica: DesiredReplica): Promise<string[]> => {
    const { observed } = await run(runtime, replica);
    const logs = runtime.logs(observed.replicaId, { follow: true, tail: -1, timestamps: false }, SIGNAL());
    return (await text(logs, (said) => said.includes('ready'))).split('\n').filter((line) => !/^(ls|cat): /.test(line));
  };

  test('comes along in a snapshot of one instant, deletions included', async () => {
    const replica = layered('moves');
    const parts = await here.dataParts(replica, SIGNAL());
    expect((await start(here, replica)).slice(0, 8)).toEqual([...FILES, 'old', 'more', '1']);
    // It begins to count only after it has said that it is ready.
    const volume = parts.find(({ name }) => name === 'volume/data')?.path ?? '';
    await expect.poll(() => existsSync(join(volume, 'n'))).toBe(true);
    const writer = { replicaId: formatReplicaId(replica), runtime: here, policy };
    const { root } = (await takeSnapshot({ trees, local }, stampOf(replica, parts), writer, 1, SIGNAL())).taken;
    const files = (await all(trees.list(root, never))).flat().map((f) => f.path);
    expect(files).toEqual(expect.arrayContaining(['volume/data/n', 'layer/n', 'layer/gone', 'layer/kept/changed']));
    // Neither what is the image's, nor what is mounted.
    expect(files.filter((f) => /^layer\/(kept\/same|bin|proc\/|data\/)/.test(f))).toEqual([]);

    const copyThere = layered('moves');
    const target = await there.dataParts(copyThere, SIGNAL());
    await trees.restore(root, target, never);
    const said = await start(there, copyThere);
    expect(said.slice(0, 8)).toEqual([...FILES, 'old', 'more', '2']);
    const [inLayer, inVolume] = said.slice(8, 10).map(Number) as [number, number];
    expect(inLayer).toBeGreaterThan(0);
    expect([inVolume, inVolume + 1]).toContain(inLayer);
  });

  test('stays on the machine when the container ends, is killed, or was never started', async () => {
    const replica = layered('stays');
    const file = async (name: string): Promise<string> => {
      const layer = (await here.dataParts(replica, SIGNAL())).find((p) => p.name === 'layer');
      return readFileSync(join(layer?.path ?? '', name), 'utf8');
    };
    await here.dataParts(replica, SIGNAL());
    await start(here, replica);
    await here.stop(formatReplicaId(replica), { stopSignal: 'SIGTERM', graceMs: 10 }, SIGNAL());
    expect(await file('root/starts')).toBe('start\n');
    expect((await start(here, replica))[7]).toBe('2');
    await here.kill(formatReplicaId(replica), SIGNAL());
    const giveUp = new AbortController();
    const starting = here.start(replica, async () => giveUp.abort(), giveUp.signal);
    await expect(starting).rejects.toMatchObject({ code: 'aborted' });
    expect(await file('root/starts')).toBe('start\nstart\n');
    // It ended by itself, and its container is still there.
    const { handle } = (await run(here, replica)).observed;
    await api.call('POST', `/containers/${handle}/kill`);
    expect((await file('root/starts')).split('\n').length).toBeGreaterThanOrEqual(3);
    expect(Number((await start(here, replica))[7])).toBeGreaterThanOrEqual(3);
  });

  test('is not laid over another image', async () => {
    const replica = layered('strict');
    await here.dataParts(replica, SIGNAL());
    await start(here, replica);
    await here.kill(formatReplicaId(replica), SIGNAL());
    await api.call('POST', `/images/${IMAGE}/tag?repo=taskorg-test/layered&tag=0`);
    try {
      await commit('echo other >/kept; echo 0 >/n');
      await expect(start(here, replica)).rejects.toMatchObject({
        code: 'image_missing',
        message: expect.stringContaining(`another ${IMAGE}`),
      });
    } finally {
      await api.call('POST', '/images/taskorg-test/layered:0/tag?repo=taskorg-test/layered&tag=1');
    }
    // Nothing was lost by it.
    expect((await start(here, replica))[7]).toBe('2');
    await here.kill(formatReplicaId(replica), SIGNAL());
    // An image of another name was chosen: it begins anew, and counts its first start.
    expect(await start(here, layered('strict', BUSYBOX))).toContain('1');
  });
});
