import { opendir } from 'node:fs/promises';
import { type Static, Type } from 'typebox';
import { taskNamed } from '#core/state/task-named.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { ImagePins } from '#model/image-pin.ts';
import { Closed, checker, Null, SlotNumber } from '#model/record-schemas.ts';
import { cleanPath, hostMountTargets } from '#model/task-container.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { StackName } from '#features/applications/compose/model.ts';
import type { FeatureContext } from '#features/context.ts';
import { whyDataIsLeftBehind } from '../core/volume-changes.ts';
import { activeUpdates, Reason, fitted } from '../model.ts';

// Compares the volumes of a task's present and new images, on the machine that has both images and the data.

const METHOD = 'update.volumes';
const TIMEOUT_MS = 30_000;
const Question = Closed({
  name: StackName,
  slot: SlotNumber,
  imagePins: ImagePins,
  /** Set for an edit, which may change the image's name and the mounts. */
  edit: Type.Optional(Closed({ image: Type.String(), mounted: Type.Array(Type.String()) })),
});
const [checkQuestion, checkAnswer] = [checker(Question), checker(Null(Reason))];

/** Resolves with the problem, if there is one. `spec` has the new pins. Throws if the machine cannot tell. */
export type CheckVolumes = (
  node: NodeId,
  spec: TaskSpec,
  slot: number,
  signal: AbortSignal,
) => Promise<string | undefined>;

async function isEmpty(path: string): Promise<boolean> {
  for await (const _ of await opendir(path)) return false;
  return true;
}

const mountedIn = (spec: TaskSpec): string[] =>
  [...spec.volumes.map(({ path }) => path), ...hostMountTargets(spec)].map(cleanPath);

async function checkHere(ctx: FeatureContext, question: Static<typeof Question>, signal: AbortSignal) {
  const { name, slot, imagePins, edit } = question;
  const [task, runtime] = [taskNamed(ctx.driver.peer.state(), name), ctx.runtime('docker')];
  const generation = task?.slots[slot]?.generation;
  if (task === undefined || generation === undefined) throw new TaskOrgError('not_found', `no task ${name}`);
  const { spec, specVersion } = task;
  const replica = { taskId: task.id, slot, generation, specVersion, spec, exclusive: false };
  const bare = { ...spec, volumes: [], binds: [], shares: [] };
  const before = await runtime?.imageVolumes?.({ ...replica, spec: bare }, signal);
  const after = await runtime?.imageVolumes?.(
    { ...replica, spec: { ...bare, image: edit?.image ?? spec.image, imagePins } },
    signal,
  );
  if (after === undefined) throw new TaskOrgError('image_missing', `${ctx.name} lacks the new image of ${name}`);
  // The directories of a group or of a replicated volume are found only at a start, and a stopped task's may be on another machine.
  const isPlain = spec.group === undefined && spec.replication === undefined && task.desired !== 'stopped';
  const empty: string[] = [];
  for (const part of (isPlain && (await runtime?.imageVolumeParts?.(replica, [], signal))) || []) {
    const volume = before?.find((one) => `volume/${one.name}` === part.name);
    if (volume !== undefined && (await isEmpty(part.path).catch(() => false))) empty.push(volume.path);
  }
  const pathsOf = (volumes: typeof after): string[] => volumes.map(({ path }) => path);
  const problem = whyDataIsLeftBehind({
    // If the present image is gone, the volumes in the task's record are used instead.
    before: pathsOf(before ?? task.imageVolumes ?? []),
    after: pathsOf(after),
    mounted: edit?.mounted ?? mountedIn(spec),
    empty,
  });
  return problem && fitted(`the new image of ${spec.service} ${problem}`, 1 / 2);
}

export function createVolumeCheck(ctx: FeatureContext) {
  const { peer } = ctx.driver;
  const check: CheckVolumes = async (node, spec, slot, signal) => {
    const { name, image, imagePins = [], stack = '' } = spec;
    const edit = activeUpdates.get(peer.state(), stack)?.edit && { image, mounted: mountedIn(spec) };
    const question = { name, slot, imagePins: [...imagePins], ...(edit && { edit }) };
    if (node === peer.self) return await checkHere(ctx, question, signal);
    const answer = await ctx.transport.request(node, METHOD, encodeCbor(question), { timeoutMs: TIMEOUT_MS, signal });
    return readMessage(answer, checkAnswer, 'a comparison of volumes') ?? undefined;
  };
  const onRequest = (method: string, payload: Uint8Array, signal: AbortSignal): Promise<Uint8Array> | undefined =>
    method === METHOD
      ? checkHere(ctx, readMessage(payload, checkQuestion, 'an image to compare'), signal).then((problem) =>
          encodeCbor(problem ?? null),
        )
      : undefined;
  return { check, onRequest };
}
