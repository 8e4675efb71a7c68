import { Type } from 'typebox';
import { isWitness } from '#core/state/witness.ts';
import type { EngineInfo } from '#adapters/docker/images/registry-endpoints.ts';
import type { ClusterLogin } from '#adapters/docker/images/registry-credentials.ts';
import { inParallel } from '#driver/in-parallel.ts';
import type { PeerDriver } from '#driver/peer-driver.ts';
import { serialQueue } from '#driver/serial-queue.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { type ImagePin, ImageVersion } from '#model/image-pin.ts';
import { isTag, normalizeImage, registryOf } from '#model/image-reference.ts';
import { checker, Null, Str } from '#model/record-schemas.ts';
import type { Clock } from '#ports/clock.ts';
import type { Transport } from '#ports/transport.ts';
import { commit } from '#services/commit.ts';
import { firingOf } from '#features/compute/jobs/core.ts';
import { checkSchedule, imageChecks, isChecked, recordCheck, runningPins, setSchedule } from '../core/updates.ts';
import { type CheckFailure, CheckOutcome, Comparison, MAX_COMPARED, MAX_DETAIL_LENGTH } from '../model.ts';
import type { Question } from './registry-comparison.ts';

// Runs checks for newer images: chooses the machine that asks each registry, and records the outcomes.

const METHOD_COMPARE = 'image.compare';
const COMPARE_TIMEOUT_MS = 45_000;
const REGISTRIES_AT_ONCE = 4;
/** Machines that may fail for one image, since not all reach the registry or have its credentials. */
const MAX_ATTEMPTS = 3;

const checkQuestion = checker(
  Type.Object({
    reference: Str(600),
    pins: Type.Array(ImageVersion, { maxItems: MAX_COMPARED }),
    before: Type.Optional(Comparison),
  }),
);
const checkAnswer = checker(Null(CheckOutcome));

interface Dependencies {
  readonly driver: Pick<PeerDriver, 'peer' | 'propose' | 'readCurrent'>;
  readonly transport: Pick<Transport, 'connected' | 'request'>;
  readonly clock: Pick<Clock, 'wall'>;
  readonly mayPull: boolean;
  readonly login: ClusterLogin;
  readonly engineInfo: (signal: AbortSignal) => Promise<EngineInfo>;
  readonly engineDigest?: (reference: string, signal: AbortSignal) => Promise<string>;
}

export type UpdateChecks = ReturnType<typeof createUpdateChecks>;

export function createUpdateChecks(deps: Dependencies) {
  const { driver, transport, clock, mayPull, login, engineInfo } = deps;
  const { peer } = driver;
  const queue = serialQueue();
  const meta = () => ({ by: peer.self, at: clock.wall() });

  /** Null if this machine may not contact registries. */
  async function compareHere(question: Question, outer: AbortSignal): Promise<CheckOutcome | null> {
    if (!mayPull) return null;
    const signal = AbortSignal.any([outer, AbortSignal.timeout(COMPARE_TIMEOUT_MS)]);
    const { registryEndpoints } = await import('#adapters/docker/images/registry-endpoints.ts');
    const { compareWithRegistry } = await import('./registry-comparison.ts');
    const endpoints = await registryEndpoints(registryOf(question.reference), await engineInfo(signal));
    return await compareWithRegistry(
      question,
      endpoints,
      { login, wall: clock.wall(), engineDigest: deps.engineDigest },
      signal,
    );
  }

  async function compareOn(node: NodeId, question: Question, signal: AbortSignal): Promise<CheckOutcome | null> {
    if (node === peer.self) return await compareHere(question, signal);
    const options = { timeoutMs: COMPARE_TIMEOUT_MS + 5000, signal };
    const answer = await transport.request(node, METHOD_COMPARE, encodeCbor(question), options);
    return readMessage(answer, checkAnswer, 'a comparison');
  }

  /** `cutOff`: machines that could not reach this registry twice in a row get no further question. */
  async function compare(
    reference: string,
    pins: ImagePin[],
    cutOff: Map<NodeId, CheckFailure[]>,
    signal: AbortSignal,
  ) {
    const records = imageChecks.all(peer.state());
    for (const [other, { failure }] of records)
      if (failure?.retryAt && failure.retryAt > clock.wall() && registryOf(other) === registryOf(reference))
        return failure;
    const before = records.get(reference)?.found;
    const question = { reference, pins, ...(before && { before }) };
    const hasPulled = (node: NodeId): number => Number(pins.some(({ source }) => source === node));
    const nodes = [peer.self, ...transport.connected().toSorted()]
      .filter((node) => peer.facts().get(node)?.runtimes.includes('docker'))
      .sort((a, b) => hasPulled(b) - hasPulled(a));
    const failures: CheckFailure[] = [];
    for (const node of nodes) {
      const earlier = cutOff.get(node) ?? [];
      const outcome =
        earlier[1] ??
        (await compareOn(node, question, signal).catch((error: unknown): CheckFailure => {
          const detail = toTaskOrgError(error).message.slice(0, MAX_DETAIL_LENGTH).toWellFormed();
          return { reason: 'unreachable', detail };
        }));
      signal.throwIfAborted();
      if (outcome === null) continue;
      cutOff.set(node, 'reason' in outcome && outcome.reason === 'unreachable' ? [...earlier, outcome] : []);
      if ('digest' in outcome || outcome.reason === 'missing' || outcome.reason === 'rate-limited') return outcome;
      if (failures.push(outcome) === MAX_ATTEMPTS) break;
    }
    const none = { reason: 'no-machine', detail: 'each lacks an engine, or has images.registry: never' } as const;
    return failures.find(({ reason }) => reason === 'denied') ?? failures[0] ?? none;
  }

  /** Of the tasks in `stacks`, or of all. */
  const check = (stacks: readonly string[] | undefined, signal: AbortSignal): Promise<void> =>
    queue(async () => {
      if (!(await driver.readCurrent()).ok)
        throw new TaskOrgError('no_quorum', 'a check for newer images needs a master', { retryable: true });
      // Without a registry digest, the name may mean another image in the registry.
      const pulled = [...peer.state().tasks.values()]
        .filter((task) => isChecked(task) && isTag(task.spec.image))
        .flatMap((task) => runningPins(task).flatMap((pin) => (pin.repoDigest ? { ...task.spec, pin } : [])));
      const images = [...Map.groupBy(pulled, ({ image }) => normalizeImage(image))].filter(([, users]) =>
        users.some(({ stack = '' }) => stacks?.includes(stack) ?? true),
      );
      const byRegistry = Map.groupBy(images, ([reference]) => registryOf(reference));
      await inParallel(byRegistry.values(), REGISTRIES_AT_ONCE, async (group) => {
        const cutOff = new Map<NodeId, CheckFailure[]>();
        for (const [reference, users] of group) {
          const pins = [...new Map(users.map(({ pin }) => [pin.fingerprint, pin])).values()].slice(0, MAX_COMPARED);
          const outcome = await compare(reference, pins, cutOff, signal);
          await commit(driver, 'the check', recordCheck.create(meta(), { reference, outcome }));
        }
      });
    });

  return {
    check,
    /** The schedule moves on after the check, so that the next master repeats an interrupted one. */
    async checkIfDue(signal: AbortSignal): Promise<void> {
      const due = checkSchedule(peer.state());
      const isInCharge = peer.leader() === peer.self && !isWitness(peer.state(), peer.self);
      const firing = due && isInCharge ? firingOf(due, clock.wall()) : undefined;
      if (due === undefined || firing === undefined) return;
      const schedule = { ...due, nextAt: firing.nextAt };
      await check(undefined, signal);
      await driver.propose(setSchedule.create(meta(), { schedule, dueAt: firing.dueAt }));
    },
    onRequest: (method: string, payload: Uint8Array, signal: AbortSignal) =>
      method === METHOD_COMPARE
        ? compareHere(readMessage(payload, checkQuestion, 'an image to compare'), signal).then(encodeCbor)
        : undefined,
  };
}
