import { Type } from 'typebox';
import { addEvent } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, type Refusal, refused } from '#core/state/results.ts';
import { sameValue } from '#core/state/stable.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import type { ApplyResult } from '#model/commands.ts';
import { Closed, NodeIdSchema, Str, WallSchema, Whole } from '#model/record-schemas.ts';
import { shippedRefusal } from '#features/data/project-volumes/core.ts';
import {
  CHAIN_LIMITS,
  ChainName,
  ChainSpec,
  DEFAULT_SESSION,
  isActive,
  Links,
  type Measurement,
  Measurements,
  Plan,
  SessionName,
  type SessionRecord,
  SessionValues,
  type Stage,
  seedsOfChain,
  sessionLabel,
} from '../model.ts';
import { otherPortOwner } from './ports.ts';
import { chains, links, sessionKey, sessionOf, sessions, sessionsOf, variantDigest } from './records.ts';
import { deployPlan, endSession, putSession, removeStages, withMessage } from './stages.ts';

// What users and other features ask for. Each function checks everything before it changes anything.

const noChain = (name: string): Refusal =>
  refused('not_found', `no chain ${name}; create it with task-org chain apply`);
const noSession = (name: string): Refusal =>
  refused('not_found', `there is no session ${name}; task-org chain start creates it`);

const graphOf = ({ handlers }: ChainSpec) =>
  handlers.map(({ name, after, isSource = false }) => [name, after, isSource]);

/** Why `putChain` would refuse. */
export function checkChain(state: ClusterState, spec: ChainSpec): Refusal | undefined {
  const before = chains.get(state, spec.name);
  if (before === undefined && chains.all(state).size >= CHAIN_LIMITS.chains)
    return refused('limit', `the limit of ${CHAIN_LIMITS.chains} chains is reached; remove one`);
  const owner = spec.port === undefined ? undefined : otherPortOwner(state, spec.name, spec.port);
  if (owner) return refused('refused', `port: ${spec.port} is taken by ${owner}; choose another`);
  const active = sessionsOf(state, spec.name).find(isActive);
  if (before && active && !sameValue(graphOf(before.spec), graphOf(spec)))
    return refused('refused', `handlers and links cannot change while session ${active.name} runs; stop it first`);
  if (before && active && !sameValue(before.spec.parameters ?? {}, spec.parameters ?? {}))
    return refused('refused', `parameters and defaults cannot change while session ${active.name} runs; stop it first`);
  return shippedRefusal(state, seedsOfChain(spec));
}

const isCurrent = (spec: ChainSpec, { handler, variant, digest }: Measurement): boolean =>
  spec.handlers
    .find(({ name }) => name === handler)
    ?.variants.some((one) => one.name === variant && variantDigest(one) === digest) === true;

/** The stored measurements that still hold for this definition. */
export const measurementsFor = (state: ClusterState, spec: ChainSpec): Measurement[] =>
  chains.get(state, spec.name)?.measured.filter((one) => isCurrent(spec, one)) ?? [];

/** Creates or updates a chain. Its running sessions are planned again. */
function putChain(change: Change, spec: ChainSpec): ApplyResult {
  const refusal = checkChain(change.state, spec);
  if (refusal) return refusal;
  const before = chains.get(change.state, spec.name);
  if (before && sameValue(before.spec, spec)) return OK;
  const measured = measurementsFor(change.state, spec);
  chains.put(change, spec.name, { spec, revision: (before?.revision ?? 0) + 1, updatedAt: change.at, measured });
  addEvent(change, 'chain.applied', spec.name, `chain ${spec.name} ${before ? 'updated' : 'created'}`);
  return OK;
}

function checkNewSession(state: ClusterState, chain: string): Refusal | undefined {
  if (chains.get(state, chain) === undefined) return noChain(chain);
  return sessionsOf(state, chain).length < CHAIN_LIMITS.sessionsPerChain
    ? undefined
    : refused('limit', `a chain has at most ${CHAIN_LIMITS.sessionsPerChain} sessions; remove one`);
}

const newSession = ({ at, index }: Change, chain: string, name: string): SessionRecord => ({
  chain,
  name,
  state: 'initialized',
  message: '',
  version: index,
  updatedAt: at,
  stages: [],
  previous: [],
  needsSearch: false,
});

/** Initializes the session if it is new. Without a plan, the controller makes one. */
function startSession(
  change: Change,
  chain: string,
  name = DEFAULT_SESSION,
  { plan, expiresAt, parameters }: Pick<SessionRecord, 'plan' | 'expiresAt' | 'parameters'> = {},
): ApplyResult {
  const before = sessionOf(change.state, chain, name);
  if (before && isActive(before)) return refused('refused', `session ${name} is ${before.state} already`);
  const refusal = before ? undefined : checkNewSession(change.state, chain);
  if (refusal) return refusal;
  const session: SessionRecord = {
    ...newSession(change, chain, name),
    state: 'starting',
    ...(expiresAt !== undefined && { expiresAt }),
    ...(parameters && { parameters }),
  };
  if (plan) return deployPlan(change, session, plan, []);
  putSession(change, session, 'starting');
  return OK;
}

/** Removes the session's tasks. */
export function stopSession(change: Change, chain: string, name = DEFAULT_SESSION): ApplyResult {
  const session = sessionOf(change.state, chain, name);
  if (session === undefined) return chains.get(change.state, chain) ? noSession(name) : noChain(chain);
  if (!isActive(session)) return refused('refused', `session ${name} is ${session.state}, so there is nothing to stop`);
  endSession(change, withMessage(session, ''), 'stopped');
  return OK;
}

function deleteSessions(change: Change, records: readonly SessionRecord[], force: boolean): ApplyResult {
  const active = records.find(isActive);
  if (active && !force)
    return refused('refused', `session ${active.name} is ${active.state}; stop it first, or use --force`);
  for (const session of records) {
    removeStages(change, [...session.stages, ...session.previous]);
    sessions.delete(change, sessionKey(session.chain, session.name));
    addEvent(change, 'chain.deleted', session.chain, `session ${sessionLabel(session)} deleted`);
  }
  return OK;
}

/** Removes a chain with its sessions and tasks. Does nothing if there is no such chain. */
export function removeChain(change: Change, name: string, force = true): ApplyResult {
  if (chains.get(change.state, name) === undefined) return OK;
  const result = deleteSessions(change, sessionsOf(change.state, name), force);
  if (!result.ok) return result;
  chains.delete(change, name);
  if (chains.all(change.state).size === 0)
    for (const id of [...links.all(change.state).keys()].sort()) links.delete(change, id);
  addEvent(change, 'chain.removed', name, `chain ${name} removed`);
  return OK;
}

/** `putChain`, then starts the default session unless it is active. Repeating it is harmless. */
export function runChain(change: Change, spec: ChainSpec): ApplyResult {
  const session = sessionOf(change.state, spec.name);
  const needsSession = session === undefined && chains.get(change.state, spec.name) !== undefined;
  const result = (needsSession ? checkNewSession(change.state, spec.name) : undefined) ?? putChain(change, spec);
  return !result.ok || (session && isActive(session)) ? result : startSession(change, spec.name);
}

const SESSION = { chain: ChainName, session: SessionName };
const NEW_SESSION = { ...SESSION, parameters: Type.Optional(SessionValues) };

export const applyChainCommand = defineCommand({
  name: 'chain.apply',
  schema: Closed({ spec: ChainSpec, start: Type.Boolean() }),
  apply: (change, { spec, start }) => (start ? runChain(change, spec) : putChain(change, spec)),
});

export const removeChainCommand = defineCommand({
  name: 'chain.remove',
  schema: Closed({ chain: ChainName, force: Type.Boolean() }),
  apply: (change, { chain, force }) => removeChain(change, chain, force),
});

export const initSessionCommand = defineCommand({
  name: 'chain.init',
  schema: Closed(NEW_SESSION),
  apply: (change, { chain, session: name, parameters }) => {
    const before = sessionOf(change.state, chain, name);
    if (before) return refused('already_exists', `session ${name} exists and is ${before.state}; choose another name`);
    const refusal = checkNewSession(change.state, chain);
    if (refusal) return refusal;
    putSession(change, { ...newSession(change, chain, name), ...(parameters && { parameters }) }, 'initialized');
    return OK;
  },
});

export const startSessionCommand = defineCommand({
  name: 'chain.start',
  schema: Closed({ ...NEW_SESSION, plan: Type.Optional(Plan), expiresAt: Type.Optional(WallSchema) }),
  apply: (change, { chain, session, ...options }) => startSession(change, chain, session, options),
});

export const stopSessionCommand = defineCommand({
  name: 'chain.stop',
  schema: Closed(SESSION),
  apply: (change, { chain, session }) => stopSession(change, chain, session),
});

export const deleteSessionCommand = defineCommand({
  name: 'chain.delete',
  schema: Closed({ ...SESSION, force: Type.Boolean() }),
  apply: (change, { chain, session, force }) => {
    const record = sessionOf(change.state, chain, session);
    return record ? deleteSessions(change, [record], force) : noSession(session);
  },
});

/** From the agent that reads a source. `message` has the counts at the end of the stream, and before that its problem, if any. */
export const reportSource = defineCommand({
  name: 'chain.source',
  schema: Closed({ ...SESSION, task: Str(63), reader: Whole(), hasEnded: Type.Boolean(), message: Str(512) }),
  apply: (change, { chain, session: name, task, reader, hasEnded, message }) => {
    const session = sessionOf(change.state, chain, name);
    const source = session && [...session.stages, ...session.previous].find((stage) => stage.task === task);
    if (!session || !source) return refused('stale', 'the session has another source');
    const readers = (session.readers ?? 0) + (source.reader === reader ? 0 : 1);
    if (hasEnded) {
      const gap = readers > 1 ? ' after an interruption that may have lost packets; since then' : '';
      endSession(change, { ...withMessage(session, `its source has ended${gap}: ${message}`), hasEnded }, 'stopped');
      return OK;
    }
    const update = (stage: Stage): Stage => (stage === source ? { ...stage, reader, problem: message } : stage);
    putSession(change, {
      ...session,
      readers,
      stages: session.stages.map(update),
      previous: session.previous.map(update),
    });
    if (message !== (source.problem ?? ''))
      addEvent(change, 'chain.source', chain, `chain ${sessionLabel(session)}: ${message || 'its source works again'}`);
    return OK;
  },
});

export const recordMeasurements = defineCommand({
  name: 'chain.measured',
  schema: Closed({ chain: ChainName, measured: Measurements }),
  apply: (change, { chain, measured }) => {
    const record = chains.get(change.state, chain);
    if (record === undefined) return noChain(chain);
    if (!measured.every((one) => isCurrent(record.spec, one)))
      return refused('stale', 'the chain was changed while it was measured; profile it again');
    const byKey = new Map(
      [...record.measured, ...measured].map((one) => [`${one.handler} ${one.variant} ${one.nodeType}`, one]),
    );
    const { maxItems } = Measurements as { maxItems?: number };
    const all = [...byKey.values()].slice(-Number(maxItems));
    chains.put(change, chain, { ...record, revision: record.revision + 1, updatedAt: change.at, measured: all });
    addEvent(change, 'chain.profiled', chain, `chain ${chain}: ${measured.length} processing times measured`);
    return OK;
  },
});

export const recordLinks = defineCommand({
  name: 'chain.links',
  schema: Closed({ node: NodeIdSchema, measured: Links }),
  apply: (change, { node, measured }) => {
    for (const id of [...links.all(change.state).keys()].sort())
      if (!change.state.peers.has(id as typeof node)) links.delete(change, id);
    if (change.state.peers.has(node)) links.put(change, node, measured);
    return OK;
  },
});

export const requestCommands = [
  applyChainCommand,
  removeChainCommand,
  initSessionCommand,
  startSessionCommand,
  stopSessionCommand,
  deleteSessionCommand,
  recordMeasurements,
  recordLinks,
  reportSource,
];
