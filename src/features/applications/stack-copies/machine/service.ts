import { peerName } from '#core/state/peer-name.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { isCopy } from '#model/task-copy.ts';
import type { FeatureService, Leftover } from '#services/feature-service.ts';
import { tryAsk } from '#services/remote/ask-peer.ts';
import type { AgentBlobs } from '#storage/blobs/open-blobs.ts';
import type { FeatureContext } from '#features/context.ts';
import type { OffsiteReader } from '#features/data/offsite/service.ts';
import { type StackCopy, stackCopies } from '../model.ts';
import { copiesDirectory, copyDirectory, namesIn } from './layout.ts';
import type { LocalCopies } from './local-copies.ts';
import { type CopyData, type CopyFault, checkAnswer, checkQuestion, type Question } from './messages.ts';

// Keeps the data of the copies that run on this machine. The rest of this folder is loaded with the first copy.

const METHOD = 'stack-copies.ask';
/** The machine reads the beginning of each part's index, perhaps from an off-site target. */
const ASK_TIMEOUT_MS = 120_000;

export interface CopyDataService extends FeatureService {
  /** Why the machine has no spare disk space for a copy of this data. Undefined if it has. */
  whyNoRoom(node: NodeId, data: CopyData, signal: AbortSignal): Promise<string | undefined>;
  /** What went wrong with the data of a copy on its machine. Undefined if nothing did. Ask before the copy ends. */
  faultOf(node: NodeId, copyName: string, signal: AbortSignal): Promise<CopyFault | undefined>;
}

/** Its pre-start hook must follow those of host access and of project volumes. */
export function createCopyDataService(ctx: FeatureContext, blobs: AgentBlobs, offsite: OffsiteReader): CopyDataService {
  const { peer } = ctx.driver;
  const recorded = (): StackCopy[] => [...stackCopies.all(peer.state()).values()];
  // The mounts of these copies have ended with the last agent, and a power cut may have damaged their files.
  const interrupted = new Set([
    ...namesIn(copiesDirectory(ctx.dataDir)),
    ...recorded().flatMap(({ name, node }) => (node === peer.self ? name : [])),
  ]);
  let loading: Promise<LocalCopies> | undefined;
  const local = (): Promise<LocalCopies> =>
    (loading ??= import('./local-copies.ts').then(
      ({ LocalCopies }) => new LocalCopies({ ...ctx, blobs, offsite }, interrupted),
    ));

  // A backup may expire while a copy reads it. Only its holders keep it, so the copy's machine needs no room for it.
  const neededHere = () =>
    recorded().flatMap(({ snapshots }) => snapshots.filter(({ holders }) => holders.includes(peer.self)));
  blobs.register({
    inUse: () => neededHere().length > 0,
    snapshots: async () => ({ roots: neededHere().map(({ root }) => root), held: new Set() }),
  });
  blobs.space.register({ kinds: ['stack-copy'], list: async () => (await (await loading)?.spaceItems()) ?? [] });

  async function answer(question: Question, signal: AbortSignal): Promise<CopyFault | null> {
    const copies = await local();
    if ('faultOf' in question) return copies.faultOf(question.faultOf) ?? null;
    const reason = await copies.whyNoRoom(question.roomFor, signal);
    return reason === undefined ? null : { reason, isDamaged: false };
  }

  async function ask(node: NodeId, question: Question, signal: AbortSignal): Promise<CopyFault | undefined> {
    const options = { payload: encodeCbor(question), signal, timeoutMs: ASK_TIMEOUT_MS };
    const found = await (node === peer.self
      ? answer(question, signal)
      : tryAsk<CopyFault | null>(ctx.transport, node, METHOD, checkAnswer, options));
    signal.throwIfAborted();
    if (found === undefined) return { reason: `${peerName(peer.state(), node)} does not answer`, isDamaged: false };
    return found ?? undefined;
  }

  const stop = async (): Promise<void> => await (await loading)?.stop();
  return {
    whyNoRoom: async (node, { snapshots, parts }, signal) =>
      (await ask(node, { roomFor: { snapshots, parts } }, signal))?.reason,
    faultOf: (node, name, signal) => ask(node, { faultOf: name }, signal),
    onRequest: (method, payload, signal) =>
      method === METHOD
        ? answer(readMessage<Question>(payload, checkQuestion, METHOD, LIMITS.rpcFrameBytes), signal).then(encodeCbor)
        : undefined,
    preStart: async (replica, start) =>
      isCopy(replica.spec) ? await (await local()).prepare(replica, start) : replica,
    start: async () => {
      if (interrupted.size > 0) (await local()).watch();
    },
    onRemoved: stop,
    stop,
  };
}

/** For an uninstall, after the containers: the data of the copies that a killed peer has left. */
export const copyLeftovers = (dataDir: string, nodeIds: readonly string[]): Leftover[] =>
  namesIn(copiesDirectory(dataDir)).map((name) => ({
    name: copyDirectory(dataDir, name),
    remove: async () => await (await import('./removal.ts')).removeCopyData(dataDir, name, nodeIds),
  }));
