import { randomBytes } from 'node:crypto';
import { cpSync, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { TLSSocket } from 'node:tls';
import { onTestFinished } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import type { OpenRequest } from '#features/data/replication/server/control.ts';
import { copyDir } from '#features/data/replication/server/copy-layout.ts';
import { LATEST_WRITES_BYTES, LatestWrites } from '#features/data/replication/server/latest-writes.ts';
import type { PrimaryRunner } from '#features/data/replication/server/primary-runner.ts';
import { dataSetOf } from '#model/backups.ts';
import type { NodeId } from '#model/ids.ts';
import { portFor } from '#test/fixtures/fast-port.ts';

// The volume server's own code on real files and connections, without FUSE, agents or Raft.

const [SET, ID] = [dataSetOf('db', 0), 'a'.repeat(32)];
export const [A, B, C] = ['a', 'b', 'c'] as [NodeId, NodeId, NodeId];
export const BLOCK = 4096;
const SERVER = '../../../../src/features/data/replication/server';
export const eventually = (what: string, holds: () => unknown) => until(what, 50_000, holds);

/** A volume on A and B, with `data` at offset 0. */
export async function startVolume() {
  const { CopyOpener } = await import(`${SERVER}/copy-opener.ts`);
  const { ReplicaListener, serveCopy } = await import(`${SERVER}/connections.ts`);
  const { PrimaryRunner: Runner } = await import(`${SERVER}/primary-runner.ts`);
  const { inWholeBlocks } = await import(`${SERVER}/whole-blocks.ts`);
  const root = mkdtempSync(join(tmpdir(), 'task-org-damage-'));
  const log: string[] = [];
  const machineOf = (node: NodeId) => {
    const machine = {
      dir: copyDir(join(root, node), ID),
      opener: new CopyOpener(join(root, node)),
      isOn: true,
      socket: undefined as TLSSocket | undefined,
      served: Promise.resolve(),
      listener: new ReplicaListener(({ term }: { term: number }, socket: TLSSocket) => {
        machine.socket = socket;
        machine.served = machine.served
          .then(() => machine.opener.toFollow(SET, ID, (damage: string) => log.push(`${node}: ${damage}`)))
          .then((files) => serveCopy(socket, files, term))
          .catch((error: Error) => void log.push(`${node}: ${error.message}`));
      }),
    };
    return machine;
  };
  const machines = new Map([A, B, C].map((node) => [node, machineOf(node)]));
  const on = (node: NodeId) => machines.get(node) as ReturnType<typeof machineOf>;
  const record = { revision: 1, inSync: [A] as readonly NodeId[], checkpoint: 0 };
  const latestWrites = Buffer.alloc(LATEST_WRITES_BYTES);
  let answered: LatestWrites | undefined;
  let term = 0;
  let failed = Promise.withResolvers<void>();
  let runner: PrimaryRunner | undefined;
  const planOf = (targets: NodeId[]) => ({
    copies: 2,
    minCopies: 1,
    targets,
    lost: [A, B, C].filter((node) => !on(node).isOn),
  });
  const volume = {
    log,
    record,
    data: randomBytes(4 * BLOCK),
    path: (node: NodeId, name = 'image') => join(on(node).dir, name),
    runner: () => runner as PrimaryRunner,
    state: () => volume.runner().state,
    inSync: (...nodes: NodeId[]) =>
      eventually(`in sync on ${nodes}`, () => record.inSync.toSorted().join() === nodes.join()),
    target: (...targets: NodeId[]) => runner?.post({ type: 'plan', plan: planOf(targets) }),
    async stop() {
      await runner?.close();
      for (const { socket } of machines.values()) socket?.destroy();
      for (const { served } of machines.values()) await served;
    },
    async open(self: NodeId, targets: NodeId[], mode: OpenRequest['mode'] = 'mount') {
      await volume.stop();
      const grant = { set: SET, id: ID, term: ++term };
      const request = { ...grant, self, mode, damaged: [], record: { ...record }, plan: planOf(targets) };
      failed = Promise.withResolvers<void>();
      failed.promise.catch(() => {});
      const unanswered = { offset: 3 * BLOCK, length: BLOCK };
      const interrupted = mode === 'resume' ? { unanswered, latestWrites } : undefined;
      const opened: PrimaryRunner = new Runner(await on(self).opener.asPrimary(request, interrupted), request, {
        offer: async (node: NodeId) => {
          if (!on(node).isOn) throw new Error('it is off');
          const { listener } = on(node);
          return { key: listener.grant(grant), route: await portFor((handover) => listener.take(handover), ID) };
        },
        propose: ({ revision, inSync, checkpoint, reason }: typeof record & { reason: string }) => {
          if (revision !== record.revision) return;
          if (reason !== '') log.push(`dropped: ${reason}`);
          Object.assign(record, { revision: revision + 1, inSync, checkpoint });
          opened.post({ type: 'record', record: { ...record } });
        },
        onRepaired: (node: NodeId) => log.push(`${node}: repaired`),
        onUnverified: (blocks: number) => log.push(`${blocks} unverified`),
        onLinkDown: () => {},
        onDiskFailed: failed.reject,
      });
      runner = opened;
      await opened.ready;
      await Promise.race([opened.checkpoint(), failed.promise]);
      answered = new LatestWrites(latestWrites, term);
    },
    failure: () => failed.promise,
    checkpoint: () => runner?.checkpoint(),
    async write(offset: number, data: Uint8Array | undefined, length = data?.length ?? 0) {
      if (await new Promise((done) => inWholeBlocks(runner).write({ offset, length, data }, done)))
        throw new Error('EIO');
      answered?.add({ offset, length, data });
      await new Promise<void>((done) => runner?.flush(done));
    },
    async read(offset = 0, length = 4 * BLOCK) {
      const into = Buffer.alloc(length);
      await inWholeBlocks(runner).read(into, offset);
      return into;
    },
    setPower(node: NodeId, isOn: boolean) {
      on(node).isOn = isOn;
    },
    /** Its latest connection from a primary. */
    socketOn: (node: NodeId) => on(node).socket,
    restartServer(node: NodeId) {
      on(node).opener = new CopyOpener(join(root, node));
    },
    /** The files as they are now, without what closing them adds. */
    snapshot(node: NodeId) {
      const saved = mkdtempSync(join(root, 'snapshot-'));
      cpSync(on(node).dir, saved, { recursive: true });
      return async () => {
        await volume.stop();
        rmSync(on(node).dir, { recursive: true });
        cpSync(saved, on(node).dir, { recursive: true });
        volume.restartServer(node);
      };
    },
    crash: async (...nodes: NodeId[]) => {
      for (const restore of nodes.map(volume.snapshot)) await restore();
    },
    holds: (node: NodeId, data: Buffer) => readFileSync(volume.path(node)).subarray(0, data.length).equals(data),
  };
  onTestFinished(async () => {
    await volume.stop();
    rmSync(root, { recursive: true });
  });
  await volume.open(A, [B], 'create');
  await volume.inSync(A, B);
  await volume.write(0, volume.data);
  return volume;
}
