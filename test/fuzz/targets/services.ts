import { encode } from '@ipld/dag-cbor';
import { judgeReachability } from '#cli/commands/doctor-reachability.ts';
import type { Peer } from '#core/peer/peer.ts';
import { createState } from '#core/state/snapshot.ts';
import {
  createBackupCoverage,
  METHOD_COVERAGE,
  METHOD_COVERED,
} from '#features/data/backup/service/backup-coverage.ts';
import { DiskUsage } from '#features/data/disk-space/schemas.ts';
import { MACHINE_COLUMNS, usageNotes } from '#features/data/disk-space/text.ts';
import { testReachability } from '#features/network/service-network/reachability/dial-back.ts';
import { gatherPaths } from '#features/network/service-network/reachability/paths.ts';
import { dataSetOf } from '#model/backups.ts';
import type { TaskId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { checker } from '#model/record-schemas.ts';
import type { ByteStream, Transport } from '#ports/transport.ts';
import { tryAsk } from '#services/remote/ask-peer.ts';
import { createPeerViews } from '#services/remote/peer-views.ts';
import { createRemoteReplicas, METHOD_EXEC, METHOD_LOGS } from '#services/remote/remote-replicas.ts';
import { createWaitingTasks } from '#services/remote/waiting.ts';
import { GENERATION, N1, NODES } from '../samples.ts';
import { FuzzFailure, type FuzzTarget, LIMIT_MS, type Verdict } from '../target.ts';

// Questions that peers ask each other, and their answers: a peer's odd answer must not spoil what the others said.

/** A transport with one neighbour that answers everything with these bytes. */
const answering = (bytes: Uint8Array): Transport =>
  ({ connected: () => [NODES[1]], request: async () => bytes }) as unknown as Transport;

const peer = {
  self: NODES[0],
  leader: () => NODES[1],
  members: () => new Map(),
  waiting: () => new Map(),
  replicas: () => [],
} as unknown as Peer;

const noRuntime = { runtime: () => undefined } as never;

const answers: FuzzTarget = {
  name: 'peer-answers',
  grammar: 'cbor',
  seeds: [
    encode({ [NODES[0] as string]: 'alive', [NODES[2] as string]: 'dead' }),
    encode([
      {
        id: 't-web',
        reason: 'no machine fits',
        slots: [0],
        rejections: [{ node: NODES[1], filter: 'cpu', reason: 'too small' }],
      },
    ]),
    encode([
      {
        copyId: 't-web.0.1.7.1',
        cpuCores: 0.5,
        memoryBytes: 1,
        memoryLimitBytes: null,
        networkRxBytes: 1,
        networkTxBytes: 1,
        diskReadBytes: 1,
        diskWriteBytes: 1,
        pids: 1,
      },
    ]),
  ],
  weight: 4,
  maxBytes: LIMITS.rpcFrameBytes,
  limitMs: LIMIT_MS,
  decode: async (bytes): Promise<Verdict> => {
    const transport = answering(bytes);
    const views = await createPeerViews({ peer, transport }).ask();
    if (!views.has(NODES[0] as never)) throw new FuzzFailure('its own view is lost');
    const waiting = await createWaitingTasks({ peer, transport }).ask('t-web' as TaskId);
    const remote = createRemoteReplicas({ peer, transport, runtimes: () => noRuntime });
    const stats = await remote.stats(new AbortController().signal);
    for (const { rows } of stats)
      for (const row of rows) if (typeof row.copyId !== 'string') throw new FuzzFailure('a row without a replica id');
    return views.size > 1 || waiting.size > 0 ? 'accepted' : 'refused';
  },
};

const questions: FuzzTarget = {
  name: 'peer-questions',
  grammar: 'cbor',
  seeds: [
    encode({ task: 't-web' }),
    encode({ task: null }),
    encode({ copyId: 't-web.0.1.7.1', runtime: 'process', options: { follow: false, tail: 10, timestamps: true } }),
    encode({
      copyId: 't-web.0.1.7.1',
      runtime: 'docker',
      options: {
        command: ['sh'],
        env: { A: '1' },
        tty: true,
        interactive: true,
        user: '',
        workdir: '',
        size: { columns: 80, rows: 24 },
      },
    }),
  ],
  weight: 4,
  maxBytes: LIMITS.rpcFrameBytes,
  limitMs: LIMIT_MS,
  decode: async (bytes): Promise<Verdict> => {
    const transport = answering(new Uint8Array(0));
    const written: number[] = [];
    const stream = {
      source: [],
      write: async () => void written.push(1),
      end: async () => {},
      abort: () => {},
    } as unknown as ByteStream;
    const signal = new AbortController().signal;
    const remote = createRemoteReplicas({ peer, transport, runtimes: () => noRuntime });
    await remote.onStream(METHOD_LOGS, bytes, stream, signal);
    createWaitingTasks({ peer, transport }).serve(bytes);
    await remote.onStream(METHOD_EXEC, bytes, stream, signal);
    return 'accepted';
  },
};

const covered = { root: `bafkrei${'a'.repeat(52)}`, generation: GENERATION, isFinal: false, agoMs: 5 };

const backupCoverage: FuzzTarget = {
  name: 'backup-coverage',
  grammar: 'cbor',
  seeds: [encode({ set: 'db.0', node: N1, coverage: covered, heardAgoMs: 7 })],
  weight: 2,
  maxBytes: LIMITS.rpcFrameBytes,
  limitMs: LIMIT_MS,
  decode: async (bytes): Promise<Verdict> => {
    const members = () => new Map([[N1, { status: 'alive' }]]);
    const context = { peer: { ...peer, members, state: createState }, clock: { mono: () => 0 } };
    const coverage = createBackupCoverage(context as never, answering(bytes));
    const observations = await coverage.collect(dataSetOf('db', 0), N1, []);
    if (observations.length === 0) throw new FuzzFailure('its own observation is lost');
    await coverage.onRequest(METHOD_COVERED, bytes, N1);
    await coverage.onRequest(METHOD_COVERAGE, bytes, N1);
    return 'accepted';
  },
};

const hosts = { remoteHost: '192.0.2.1', localHost: '192.0.2.2', isOutbound: true };

const reachability: FuzzTarget = {
  name: 'reachability',
  grammar: 'cbor',
  seeds: [
    encode({ paths: [{ peer: NODES[0], kind: 'direct', ...hosts, roundTripMs: 1.5 }], omitted: 0 }),
    encode({ paths: [{ peer: NODES[0], kind: 'relayed', relay: NODES[2], roundTripMs: 30 }], omitted: 2 }),
    encode({ addresses: [{ address: '/ip4/192.0.2.1/tcp/7420', result: 'reached' }], fastPort: null }),
  ],
  weight: 2,
  maxBytes: LIMITS.rpcFrameBytes,
  limitMs: LIMIT_MS,
  decode: async (bytes): Promise<Verdict> => {
    const state = () => ({ ...createState(), peers: new Map(NODES.slice(0, 2).map((id) => [id, { name: id }])) });
    const ctx = {
      driver: { peer: { ...peer, state } },
      transport: { ...answering(bytes), pathOf: () => ({ kind: 'direct', ...hosts }) },
      settings: { membership: { fullMeshPeers: 20 }, listen: [], announce: ['/ip4/192.0.2.1/tcp/7420'] },
    } as never;
    const paths = await gatherPaths(ctx, async () => ({ paths: [], omitted: 0 }));
    if (paths.pairs.length !== 1) throw new FuzzFailure('an answer changed the number of pairs');
    const found = await testReachability(ctx);
    if (judgeReachability(found).length === 0) throw new FuzzFailure('doctor says nothing');
    return paths.silent.length === 0 || found.tests.length > 0 ? 'accepted' : 'refused';
  },
};

const amounts = { liveBytes: 1, volumeBytes: 2, unmeasuredVolumes: 0, backupBytes: 3, standbyBytes: 0, branchBytes: 0 };
const checkUsage = checker(DiskUsage);

const diskUsage: FuzzTarget = {
  name: 'disk-usage',
  grammar: 'cbor',
  seeds: [
    encode({
      ...{ ...amounts, sizeBytes: 90, freeBytes: 9, backupRoomBytes: 4, imageBytes: null, logBytes: 1, otherBytes: 1 },
      ...{ keepFreeBytes: 5, promisedBytes: 1, trashBytes: 3, givesWay: [{ kind: 'trash', bytes: 3 }] },
      reclaimableBytes: 3,
      plannedBackupRoomBytes: 7,
      ...{ isPartial: false, ageMs: 5, freeing: { bytes: 7, inMs: 90_000 }, dataSets: [{ id: 'db.0', ...amounts }] },
    }),
  ],
  weight: 1,
  maxBytes: LIMITS.rpcFrameBytes,
  limitMs: LIMIT_MS,
  decode: async (bytes): Promise<Verdict> => {
    const usage = await tryAsk<DiskUsage>(answering(bytes), N1, 'disk.usage', checkUsage, { timeoutMs: 1000 });
    const machine = { id: N1, name: 'n1', usage: usage ?? null };
    const shown = [...Object.values(MACHINE_COLUMNS).map((cell) => cell(machine)), ...usageNotes([machine])];
    if (shown.some((text) => /NaN|undefined/.test(text))) throw new FuzzFailure('df shows a figure that is no number');
    return usage === undefined ? 'refused' : 'accepted';
  },
};

export const serviceTargets = (): FuzzTarget[] => [answers, questions, backupCoverage, reachability, diskUsage];
