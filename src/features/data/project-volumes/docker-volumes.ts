import { isEngineSlow } from '#adapters/docker/engine-outage.ts';
import { type Static, Type } from 'typebox';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import { LIMITS } from '#model/limits.ts';
import type { NodeId } from '#model/ids.ts';
import { checker } from '#model/record-schemas.ts';
import { nodeName } from '#services/api/views.ts';
import { tryAsk } from '#services/remote/ask-peer.ts';
import type { FeatureContext } from '#features/context.ts';
import type { EngineProject } from './local-engine.ts';

// Asks the engines of all machines for the volumes in which Docker has a project's data.

export const METHOD_DOCKER_VOLUMES = 'mounts.docker-volumes';
const ASK_MS = 12_000;

const Question = Type.Object({ project: Type.String(), names: Type.Array(Type.String()) });
type Question = Static<typeof Question>;
const Found = Type.Object({
  name: Type.String(),
  /** Set for an anonymous volume: the service whose container mounts it. */
  service: Type.Optional(Type.String()),
  isEmpty: Type.Optional(Type.Boolean()),
  /** The engine is too slow to say whether it has this volume. */
  isUnknown: Type.Optional(Type.Boolean()),
});
type Found = Static<typeof Found>;
const checkQuestion = checker(Question);
const checkAnswer = checker(Type.Array(Found));

interface DockerVolume extends Found {
  readonly machine: string;
}

type Context = Pick<FeatureContext, 'driver' | 'transport' | 'runtime'>;

async function findHere({ runtime }: Context, { project, names }: Question): Promise<Found[]> {
  if (runtime('docker') === undefined) return [];
  const { askEngine, readProject } = await import('./local-engine.ts');
  let found: EngineProject | undefined;
  try {
    found = await askEngine(true, (docker) => readProject(docker, project, names));
  } catch (error) {
    return isEngineSlow((error as Error).cause) ? names.map((name) => ({ name, isUnknown: true })) : [];
  }
  return (found?.volumes ?? []).flatMap(({ name, isAnonymous, content }): Found[] => {
    const isEmpty = content === 'empty';
    if (names.includes(name)) return [{ name, ...(isEmpty && { isEmpty }) }];
    const { service } = found?.containers.find(({ volumes }) => volumes.some((one) => one.name === name)) ?? {};
    return isAnonymous && service !== undefined && !isEmpty ? [{ name, service }] : [];
  });
}

export const answerDockerVolumes = async (ctx: Context, payload: Uint8Array): Promise<Uint8Array> =>
  encodeCbor(await findHere(ctx, readMessage(payload, checkQuestion, METHOD_DOCKER_VOLUMES, LIMITS.rpcFrameBytes)));

/**
 * Returns the volumes with these names, and the anonymous ones of the project that have files. Another machine that is silent counts as
 * having none, so that one failure does not stop every new project.
 */
export async function findDockerVolumes(ctx: Context, project: string, names: string[]): Promise<DockerVolume[]> {
  const { peer } = ctx.driver;
  const options = { timeoutMs: ASK_MS, payload: encodeCbor({ project, names }) };
  async function ask(node: NodeId): Promise<DockerVolume[]> {
    const found =
      node === peer.self
        ? await findHere(ctx, { project, names })
        : await tryAsk<Found[]>(ctx.transport, node, METHOD_DOCKER_VOLUMES, checkAnswer, options);
    const known = (found ?? []).filter(({ isUnknown }) => node === peer.self || !isUnknown);
    return known.map((one) => ({ ...one, machine: nodeName(peer, node) }));
  }
  const others = [...ctx.transport.connected()].filter((node) => peer.members().get(node)?.status === 'alive');
  const all = await Promise.all([peer.self, ...others].map(ask));
  return all.flat().sort((a, b) => `${a.name} ${a.machine}`.localeCompare(`${b.name} ${b.machine}`));
}
