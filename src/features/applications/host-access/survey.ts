import { buffer } from 'node:stream/consumers';
import { encode } from '@ipld/dag-cbor';
import { Type } from 'typebox';
import { hostAccessOf, OWN_GRANTS_VERSION } from '#core/state/host-grants.ts';
import { readMessage } from '#model/cbor.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { TaskOrgError } from '#model/errors.ts';
import { type Grantee, HOST_ACCESS_LIMITS, missingGrants } from '#model/host-access.ts';
import type { NodeId } from '#model/ids.ts';
import { checker, Closed, Null, Str } from '#model/record-schemas.ts';
import { AbsolutePath } from '#model/task-container.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { ByteStream } from '#ports/transport.ts';
import type { ApiContext } from '#services/api/context.ts';
import { allowsTarget } from './enforce.ts';
import { inspectPath, PathState } from './inspect.ts';
import { HANG_MS } from './share-helper.ts';

// Asks every machine what it has at some paths, before any task names them.

export const METHOD_INSPECT = 'host-paths.inspect';
const TIMEOUT_MS = 5000;
const maxItems = HOST_ACCESS_LIMITS.paths;
const Paths = Type.Array(AbsolutePath(''), { maxItems });
/** With the stack since version 15. */
const Question = checker(Type.Union([Paths, Closed({ stack: Str(63), paths: Paths })]));
const Answer = checker(Type.Array(Null(PathState), { maxItems }));

export interface MachinePaths {
  readonly id: NodeId;
  readonly name: string;
  /** The state of each path that the machine allows. The map is undefined if the machine may allow a path but did not answer. */
  readonly states: ReadonlyMap<string, PathState> | undefined;
}

/** A machine tells nothing about a path that it does not allow the stack. */
export async function answerSurvey(
  payload: Uint8Array,
  stream: ByteStream,
  allowedTo: (grantee?: Grantee) => readonly string[],
): Promise<void> {
  const question = readMessage(payload, Question, 'a list of paths');
  const allow = 'stack' in question ? allowedTo({ kind: 'stack', name: question.stack }) : allowedTo();
  const states = [];
  for (const source of 'stack' in question ? question.paths : question) {
    const state = missingGrants([`${source}:ro`], allow).length === 0 ? await inspectPath(source) : null;
    // A path that cannot be examined may hold data, so it is reported although its links cannot be checked.
    const isTold = state?.failure !== undefined || (await allowsTarget({ source, readOnly: true }, allow));
    states.push(isTold ? state : null);
  }
  await stream.write(encode(states));
  await stream.end();
}

export async function survey(
  { driver: { peer }, openStream }: Pick<ApiContext, 'driver' | 'openStream'>,
  stack: string,
  paths: readonly string[],
): Promise<MachinePaths[]> {
  if (paths.length > maxItems)
    throw new TaskOrgError('invalid_input', `a stack may write at most ${maxItems} host paths`);
  async function ask(id: NodeId): Promise<MachinePaths['states']> {
    const facts = peer.facts().get(id);
    const allow = facts && (hostAccessOf(peer.state(), facts, { kind: 'stack', name: stack })?.allow ?? []);
    const asked = paths.filter((path) => allow === undefined || missingGrants([`${path}:ro`], allow).length === 0);
    if (asked.length === 0) return new Map();
    const status = peer.members().get(id)?.status ?? 'alive';
    if (status === 'dead') return undefined;
    // A live machine gets more time, because it may have to wait for an automount or find out that a share hangs.
    const signal = AbortSignal.timeout(TIMEOUT_MS + (status === 'alive' ? HANG_MS : 0));
    const question = clusterSupports(peer.state(), OWN_GRANTS_VERSION) ? { stack, paths: asked } : asked;
    const { source } = await openStream(id, METHOD_INSPECT, encode(question), signal);
    const states = readMessage(await unlessAborted(buffer(source), signal), Answer, 'the state of paths');
    return new Map(asked.flatMap((path, i) => (states[i] ? [[path, states[i]]] : [])));
  }
  const machines = [...peer.state().peers.values()].filter(({ witness }) => !witness);
  return await Promise.all(
    machines
      .sort((a, b) => (a.name < b.name ? -1 : 1))
      .map(async ({ nodeId: id, name }) => ({ id, name, states: await ask(id).catch(() => undefined) })),
  );
}
