import { peerName } from '#core/state/peer-name.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import type { FeatureService, Leftover } from '#services/feature-service.ts';
import { tryAsk } from '#services/remote/ask-peer.ts';
import type { AgentBlobs } from '#storage/blobs/open-blobs.ts';
import type { FeatureContext } from '#features/context.ts';
import type { OffsiteReader } from '#features/data/offsite/service.ts';
import { testStacks } from '../model.ts';
import { testStacksOfExpiredBackups, snapshotsKeptBy } from './kept-snapshots.ts';
import { testStacksDirectory, testStackDirectory, namesIn } from './layout.ts';
import type { LocalTestStacks } from './local-test-stacks.ts';
import { type DataPlan, type TestStackFault, checkAnswer, checkQuestion, type Question } from './messages.ts';

// Keeps the data of the test stacks that run on this machine. The rest of this folder is loaded with the first test stack.

const METHOD = 'stack-copies.ask';
/** The machine reads the beginning of each part's index, perhaps from an off-site target. */
const ASK_TIMEOUT_MS = 120_000;

export interface TestStackDataService extends FeatureService {
  /** Why the machine has no spare disk space for a test stack of this data. Undefined if it has. */
  whyNoRoom(node: NodeId, data: DataPlan, signal: AbortSignal): Promise<string | undefined>;
  /** What went wrong with the data of a test stack on its machine. Undefined if nothing did. Ask before the test stack ends. */
  faultOf(node: NodeId, name: string, signal: AbortSignal): Promise<TestStackFault | undefined>;
}

/** Its pre-start hook must follow those of host access and of project volumes. */
export function createTestStackDataService(
  ctx: FeatureContext,
  blobs: AgentBlobs,
  offsite: OffsiteReader,
): TestStackDataService {
  const { peer } = ctx.driver;
  // The mounts of these test stacks have ended with the last agent, and a power cut may have damaged their files.
  const interrupted = new Set([
    ...namesIn(testStacksDirectory(ctx.dataDir)),
    ...[...testStacks.all(peer.state()).values()].flatMap(({ name, node }) => (node === peer.self ? name : [])),
  ]);
  let loading: Promise<LocalTestStacks> | undefined;
  const local = (): Promise<LocalTestStacks> =>
    (loading ??= import('./local-test-stacks.ts').then(
      ({ LocalTestStacks }) => new LocalTestStacks({ ...ctx, blobs, offsite }, interrupted),
    ));

  const kept = () => snapshotsKeptBy(peer.state(), peer.self).map(({ root }) => root);
  blobs.register({ inUse: () => kept().length > 0, snapshots: async () => ({ roots: kept(), storedHere: new Set() }) });
  blobs.space.register({ kinds: ['stack-copy'], list: async () => (await (await loading)?.spaceItems()) ?? [] });

  async function answer(question: Question, signal: AbortSignal): Promise<TestStackFault | null> {
    const here = await local();
    if ('faultOf' in question) return here.faultOf(question.faultOf) ?? null;
    const reason = await here.whyNoRoom(question.roomFor, signal);
    return reason === undefined ? null : { reason, isDamaged: false };
  }

  async function ask(node: NodeId, question: Question, signal: AbortSignal): Promise<TestStackFault | undefined> {
    const options = { payload: encodeCbor(question), signal, timeoutMs: ASK_TIMEOUT_MS };
    const found = await (node === peer.self
      ? answer(question, signal)
      : tryAsk<TestStackFault | null>(ctx.transport, node, METHOD, checkAnswer, options));
    signal.throwIfAborted();
    if (found === undefined) return { reason: `${peerName(peer.state(), node)} does not answer`, isDamaged: false };
    return found ?? undefined;
  }

  const watch = (): void => void local().then((here) => here.watch());
  const keepsExpired = (): boolean =>
    testStacks.all(peer.state()).size > 0 && testStacksOfExpiredBackups(peer.state(), peer.self).length > 0;
  const unsubscribe = ctx.notices.subscribe(({ type }) => type === 'records-changed' && keepsExpired() && watch());
  async function stop(): Promise<void> {
    unsubscribe();
    await (await loading)?.stop();
  }

  return {
    whyNoRoom: async (node, { snapshots, parts }, signal) =>
      (await ask(node, { roomFor: { snapshots, parts } }, signal))?.reason,
    faultOf: (node, name, signal) => ask(node, { faultOf: name }, signal),
    onRequest: (method, payload, signal) =>
      method === METHOD
        ? answer(readMessage<Question>(payload, checkQuestion, METHOD, LIMITS.rpcFrameBytes), signal).then(encodeCbor)
        : undefined,
    preStart: async (replica, start) =>
      isInTestStack(replica.spec) ? await (await local()).prepare(replica, start) : replica,
    start: () => {
      if (interrupted.size > 0 || keepsExpired()) watch();
    },
    onRemoved: stop,
    stop,
  };
}

/** For an uninstall, after the containers: the data of the test stacks that a killed peer has left. */
export const testStackLeftovers = (dataDir: string, nodeIds: readonly string[]): Leftover[] =>
  namesIn(testStacksDirectory(dataDir)).map((name) => ({
    name: testStackDirectory(dataDir, name),
    remove: async () => await (await import('./removal.ts')).removeTestStackData(dataDir, name, nodeIds),
  }));
