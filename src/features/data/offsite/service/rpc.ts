import { type Static, Type } from 'typebox';
import { peerName } from '#core/state/peer-name.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import { type ErrorCode, TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { type Checked, Closed, checker, Null, Whole } from '#model/record-schemas.ts';
import type { RpcHandler } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';
import { candidates, withReason } from '../core/machines.ts';
import { type Attempt, Failure, OFFSITE_LIMITS, Sealed, TargetName, TargetSettings } from '../model.ts';
import { failureOf, type Tested } from '../runner/protocol.ts';
import { RunProgress } from '../schemas.ts';
import { openAccess, readConnection } from './access.ts';
import type { Attempts } from './attempts.ts';
import { inRunner } from './runner-process.ts';

// What one machine asks of another: the progress of its attempt, and a test of a target.

const METHOD_PROGRESS = 'offsite.progress';
const METHOD_TEST = 'offsite.test';
const MAX_MESSAGE_BYTES = 64 * 1024;
const PROGRESS_TIMEOUT_MS = 1000;
/** For all machines together. A client waits for a minute. */
const TEST_TIMEOUT_MS = 50_000;
const TESTS_AT_ONCE = 4;

const TestRequest = Closed({
  name: TargetName,
  /** A dry run may have an empty recovery key. */
  sealed: Sealed,
  settings: TargetSettings,
  adopt: Type.Boolean(),
  purpose: Type.Enum(['add', 'update', 'dry-run']),
});
type TestRequest = Static<typeof TestRequest>;

const checkEpoch = checker(Whole());
const checkProgress = checker(Null(RunProgress));
const checkTestRequest = checker(TestRequest);
const checkTestAnswer = checker(
  Type.Union([
    Type.Object({ kind: Type.Literal('tested'), isNew: Type.Boolean(), snapshots: Whole() }),
    Type.Object({ kind: Type.Enum(['failed', 'unable', 'interrupted']), error: Failure }),
  ]),
);

const decode = <T>(bytes: Uint8Array, check: (value: unknown) => Checked<T>): T =>
  readMessage(bytes, check, 'malformed message', MAX_MESSAGE_BYTES);

export interface OffsiteRpc extends Required<Pick<RpcHandler, 'onRequest'>> {
  /** Undefined if its machine does not answer. */
  progressOf(attempt: Attempt): Promise<RunProgress | undefined>;
  /** Tries the machines that may run the target, beginning with `first`, until one is able. Throws if the test fails. */
  test(request: TestRequest, first: readonly NodeId[]): Promise<Tested & { readonly testedOn: string }>;
}

export function createRpc(ctx: FeatureContext, attempts: Attempts): OffsiteRpc {
  const { driver, dataKeys, clusterId, clock } = ctx;
  let tests = 0;

  async function testHere({ name, sealed, ...request }: TestRequest, signal: AbortSignal): Promise<unknown> {
    if (tests >= TESTS_AT_ONCE)
      throw new TaskOrgError('busy', 'too many targets are being tested', { retryable: true });
    const { location, credentials, recoveryKey } = openAccess(dataKeys, name, sealed);
    const connection = readConnection(location, credentials);
    const job = { ...request, connection, recoveryKey: recoveryKey || undefined, dataKeys, clusterId };
    tests++;
    try {
      return await inRunner(
        { ...job, kind: 'test', allow: ctx.allowList.entries() },
        { signal, stallMs: TEST_TIMEOUT_MS },
      );
    } finally {
      tests--;
    }
  }

  const onRequest = (method: string, payload: Uint8Array, signal: AbortSignal): Promise<Uint8Array> | undefined => {
    if (method === METHOD_TEST) return testHere(decode(payload, checkTestRequest), signal).then(encodeCbor);
    if (method !== METHOD_PROGRESS) return undefined;
    return Promise.resolve(encodeCbor(attempts.progressOf(decode(payload, checkEpoch)) ?? null));
  };

  async function ask(node: NodeId, method: string, request: unknown, timeoutMs: number): Promise<Uint8Array> {
    const payload = encodeCbor(request);
    if (node !== driver.peer.self) return await ctx.transport.request(node, method, payload, { timeoutMs });
    return (await onRequest(method, payload, AbortSignal.timeout(timeoutMs))) as Uint8Array;
  }

  async function test(request: TestRequest, first: readonly NodeId[]): ReturnType<OffsiteRpc['test']> {
    const { state, isAlive } = driver.clusterView();
    const deadline = clock.mono() + TEST_TIMEOUT_MS;
    let failure: Failure | undefined;
    for (const node of candidates(state, request.settings, first).filter(isAlive).slice(0, OFFSITE_LIMITS.machines)) {
      const answer = await ask(node, METHOD_TEST, request, Math.max(1, Math.ceil(deadline - clock.mono())))
        .then((bytes) => decode(bytes, checkTestAnswer))
        .catch((error: unknown) => ({ kind: 'unable' as const, error: failureOf(error) }));
      if (answer.kind === 'tested') return { ...answer, testedOn: peerName(state, node) };
      if (clock.mono() >= deadline) {
        failure ??= {
          code: 'timeout',
          message: 'the target does not answer',
          hint: 'check its address and the firewall',
        };
        break;
      }
      failure = withReason(state, answer.kind === 'unable' ? failure : undefined, node, answer.error);
      if (answer.kind !== 'unable') break;
    }
    const { code, message, hint } = failure ?? {
      code: 'unreachable',
      message: 'its machine is down',
      hint: 'task-org node ls',
    };
    throw new TaskOrgError(code as ErrorCode, `off-site target ${request.name}: ${message}`, hint ? { hint } : {});
  }

  return {
    onRequest,
    test,
    progressOf: async ({ node, epoch }) => {
      if (!driver.clusterView().isAlive(node)) return undefined;
      const bytes = await ask(node, METHOD_PROGRESS, epoch, PROGRESS_TIMEOUT_MS).catch(() => undefined);
      return bytes && (decode(bytes, checkProgress) ?? undefined);
    },
  };
}
