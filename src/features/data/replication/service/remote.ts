import { type Static, type TSchema, Type } from 'typebox';
import { withStallTimeout } from '#adapters/worker/stall-timeout.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { activeVolume, RandomIdSchema } from '#core/state/replicated-volumes.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { Closed, checker, Null, Whole } from '#model/record-schemas.ts';
import { ReplicationPolicy } from '#model/task-replication.ts';
import { VolumeStatus } from '#model/volume-status.ts';
import { handOver } from '#services/fast/hand-over.ts';
import { assignedTo, SetSchema } from '../core/commands.ts';
import { missingForReplication } from '../requirements.ts';
import { dataRootOf } from '../server/control.ts';
import type { ReplicationContext } from './context.ts';
import { whyNoRoom } from './room.ts';
import { mountUnused } from './start.ts';

// What agents ask each other about replicated volumes.

/** A prepared conversion that is not carried out is given up after this time. */
const PREPARED_MS = 3_600_000;

const Nothing = Closed({});

function method<Question extends TSchema, Answer extends TSchema>(
  question: Question,
  answer: Answer,
  timeoutMs: number,
  serve: (
    ctx: ReplicationContext,
    question: Static<Question>,
    from: NodeId,
    signal: AbortSignal,
  ) => Promise<Static<Answer>>,
) {
  return { question: checker(question), answer: checker(answer), timeoutMs, serve };
}

const refusal = (message: string): TaskOrgError => new TaskOrgError('refused', message, { retryable: true });

export const METHODS = {
  /** Only the recorded primary of the current term gets the key to a copy. */
  'volumes.offer': method(
    Closed({ set: SetSchema, id: RandomIdSchema, term: Whole(1), sizeBytes: Type.Optional(Whole()) }),
    Closed({ port: Whole(1, 65535), key: Type.String({ pattern: '^[0-9a-f]{64}$' }) }),
    10_000,
    async (ctx, question, from) => {
      const { mounter, driver, link, fast } = ctx;
      const { sizeBytes: _size, ...grant } = question;
      const isPrimary = (): boolean => {
        const volume = mounter.recordOf(grant.set);
        return volume?.id === grant.id && volume.term === grant.term && volume.primary === from;
      };
      if (!isPrimary()) await driver.readCurrent();
      if (!isPrimary()) throw refusal('it does not know this machine as the primary');
      if (ctx.lastStates.save(grant.set) !== undefined) throw refusal('it is saving the last state of its replica');
      const [missing] = missingForReplication();
      if (missing !== undefined) throw refusal(`it lacks ${missing}`);
      const noRoom = await whyNoRoom(ctx, question);
      if (noRoom !== undefined) throw refusal(noRoom);
      const key = await link.call('grant', grant).catch(({ message }: Error) => Promise.reject(refusal(message)));
      const { port } = await fast.expect(grant.id, (socket) => handOver(socket, link.take).catch(() => {}));
      return { port, key };
    },
  ),
  'volumes.status': method(Nothing, Type.Array(VolumeStatus, { maxItems: LIMITS.dataSets }), 1000, async ({ link }) =>
    link.statuses(),
  ),
  'volumes.scrub': method(
    Closed({ set: SetSchema }),
    VolumeStatus,
    LIMITS.dataWorkMs,
    async ({ link, mounter, budget, clock }, { set }) => {
      if (mounter.mountOf(set) === undefined)
        throw refusal(`${set} has no mounted replicated volume; task-org volume ls shows its state`);
      const status = await link.call('scrub', { set }).catch(({ message }: Error) => Promise.reject(refusal(message)));
      budget.finishedOnRequest('copies', set, status.usedBytes, Math.round(clock.wall()));
      return status;
    },
  ),
  /** Fills the other form of a running slot's data in advance. */
  'volumes.prepare': method(
    Closed({ set: SetSchema, policy: Null(ReplicationPolicy) }),
    Nothing,
    LIMITS.dataWorkMs,
    async (ctx, { set, policy }, _from, signal) => {
      const state = ctx.driver.peer.state();
      const spec = ownerOf(state, set)?.task.spec;
      if (assignedTo(state, set) !== ctx.driver.peer.self) throw refusal(`${set} has moved; try again`);
      const isActive = activeVolume(state, set) !== undefined;
      if (spec?.backup === undefined || isActive !== (spec.replication !== undefined) || isActive === (policy !== null))
        return {};
      // The task will move to a machine that can.
      if (missingForReplication().length > 0) return {};
      ctx.prepared.set(set, { policy: policy ?? undefined, until: Number.POSITIVE_INFINITY });
      await withStallTimeout(LIMITS.dataStallMs, [signal], async (s) => {
        if (policy !== null) await mountUnused(ctx, set, s);
        await ctx.data.prefetch(set, policy === null ? undefined : dataRootOf(ctx.dataDir, set), s);
      }).finally(() => {
        if (ctx.prepared.has(set))
          ctx.prepared.set(set, { policy: policy ?? undefined, until: ctx.clock.mono() + PREPARED_MS });
      });
      return {};
    },
  ),
};

type Methods = typeof METHODS;
type Serve<Name extends keyof Methods> = Methods[Name]['serve'];

export async function answer(
  ctx: ReplicationContext,
  name: string,
  payload: Uint8Array,
  signal: AbortSignal,
  from: NodeId,
): Promise<Uint8Array> {
  if (!Object.hasOwn(METHODS, name)) throw new TaskOrgError('not_found', `unknown method ${name}`);
  const { question, serve } = METHODS[name as keyof Methods];
  return encodeCbor(await serve(ctx, readMessage<unknown>(payload, question, name) as never, from, signal));
}

/** Also of this machine itself. */
export async function ask<Name extends keyof Methods>(
  ctx: ReplicationContext,
  node: NodeId,
  name: Name,
  question: Parameters<Serve<Name>>[1],
): Promise<Awaited<ReturnType<Serve<Name>>>> {
  const { timeoutMs, answer: check } = METHODS[name];
  const payload = encodeCbor(question);
  const bytes = await (node === ctx.driver.peer.self
    ? answer(ctx, name, payload, ctx.closing, node)
    : ctx.transport.request(node, name, payload, { timeoutMs, signal: ctx.closing }));
  return readMessage<unknown>(bytes, check, `the answer to ${name}`) as Awaited<ReturnType<Serve<Name>>>;
}
