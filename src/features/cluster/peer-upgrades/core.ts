import { Type } from 'typebox';
import type { ControllerStep } from '#core/peer/controllers.ts';
import type { FeatureCore } from '#core/peer/feature.ts';
import { addEvent } from '#core/state/change.ts';
import { defineCommand, defineRecord } from '#core/state/descriptors.ts';
import { peerName } from '#core/state/peer-name.ts';
import { OK, type Refusal, refused } from '#core/state/results.ts';
import type { Change, ClusterState, Operation } from '#core/state/types.ts';
import { clusterVersion } from '#model/cluster-version.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { Closed, NodeIdSchema, Str, Whole } from '#model/record-schemas.ts';
import { nextMachine, turnTaking, waitForUnsure } from './core-sequence.ts';
import { Detail, MachineState, Sha256, trialMs, UpgradePlan, UpgradeState } from './model.ts';
import { conflictOf } from '#core/state/operations.ts';

export { nextMachine, turnTaking, waitForUnsure };

// The records of an upgrade, and the order of its machines. README.md has the rules.

const KEY = 'latest';
/** Those of a running upgrade and of the next. */
const MAX_FILES = 8;

const upgrades = defineRecord({
  prefix: 'upgrade',
  schema: Closed({ ...UpgradePlan.properties, id: Whole(), state: UpgradeState }),
});
export const upgradeMachines = defineRecord({
  prefix: 'upgrade-machine',
  schema: Closed({ state: MachineState, detail: Detail, at: Whole() }),
});
const StoredFile = { root: Str(128), holders: Type.Array(NodeIdSchema, { maxItems: LIMITS.holdersPerBackup }) };
/** By checksum. */
export const upgradeFiles = defineRecord({ prefix: 'upgrade-file', schema: Closed(StoredFile) });

export type Upgrade = NonNullable<ReturnType<typeof upgrades.get>>;
export const latestUpgrade = (state: ClusterState): Upgrade | undefined => upgrades.get(state, KEY);

/** Members only: a machine that was removed holds nothing up. */
export const machinesIn = (state: ClusterState, ...states: MachineState[]): NodeId[] =>
  [...state.peers.keys()].filter((id) => states.includes(upgradeMachines.get(state, id)?.state as MachineState)).sort();

function deleteFiles(change: Change, keep: UpgradePlan['files'] = []): void {
  for (const sha256 of [...upgradeFiles.all(change.state).keys()].sort())
    if (!keep.some((file) => file.sha256 === sha256)) upgradeFiles.delete(change, sha256);
}

function setState(change: Change, upgrade: Upgrade, state: Upgrade['state'], why = ''): void {
  upgrades.put(change, KEY, { ...upgrade, state });
  deleteFiles(change);
  addEvent(change, `upgrade.${state}`, upgrade.release.id, `the upgrade to ${upgrade.release.id} is ${state}${why}`);
}

/** The record of a trial protects that machine's tasks and its way back, so it is not replaced. */
function refuseDuringTrial({ state, at }: Change): Refusal | undefined {
  const upgrade = latestUpgrade(state);
  const [node] = machinesIn(state, 'restarting');
  if (!upgrade || !node || at > (upgradeMachines.get(state, node)?.at ?? 0) + trialMs(upgrade)) return undefined;
  return refused('refused', `${peerName(state, node)} is trying ${upgrade.release.id}; try again when it is done`);
}

export const storeFile = defineCommand({
  name: 'upgrade.file',
  schema: Closed({ ...StoredFile, sha256: Sha256 }),
  apply: (change, { sha256, root, holders }) => {
    if (upgradeFiles.all(change.state).size >= MAX_FILES) deleteFiles(change, latestUpgrade(change.state)?.files);
    upgradeFiles.put(change, sha256, { root, holders });
    return OK;
  },
});

export const startUpgrade = defineCommand({
  name: 'upgrade.start',
  schema: UpgradePlan,
  apply: (change, { release, files, timeoutMs }) => {
    const { state, index, at } = change;
    const refusal = refuseDuringTrial(change);
    if (refusal) return refusal;
    if (release.records < clusterVersion(state))
      return refused('refused', `${release.id} is too old to open this cluster's records`);
    const missing = files.find(({ sha256 }) => upgradeFiles.get(state, sha256) === undefined);
    if (missing) return refused('not_found', `the file with the checksum ${missing.sha256} is not uploaded`);
    deleteFiles(change, files);
    for (const id of [...upgradeMachines.all(state).keys()].sort()) upgradeMachines.delete(change, id);
    for (const id of [...state.peers.keys()].sort())
      upgradeMachines.put(change, id, { state: 'waiting', detail: '', at });
    upgrades.put(change, KEY, { release, files, timeoutMs, id: index, state: 'running' });
    addEvent(change, 'upgrade.started', release.id, `the upgrade to ${release.id} has started`);
    return OK;
  },
});

export const endUpgrade = defineCommand({
  name: 'upgrade.end',
  schema: Closed({ id: Whole(), state: Type.Enum(['cancelled', 'done']) }),
  apply: (change, { id, state }) => {
    const upgrade = latestUpgrade(change.state);
    if (upgrade?.id !== id || upgrade.state === 'done' || upgrade.state === 'cancelled')
      return refused('stale', 'no upgrade is under way');
    const refusal = refuseDuringTrial(change);
    if (!refusal) setState(change, upgrade, state);
    return refusal ?? OK;
  },
});

const NEXT_STATES: Readonly<Partial<Record<MachineState, readonly MachineState[]>>> = {
  waiting: ['preparing'],
  preparing: ['waiting', 'preparing', 'restarting', 'upgraded', 'skipped', 'failed'],
  restarting: ['upgraded', 'failed'],
};

export const setMachine = defineCommand({
  name: 'upgrade.machine',
  schema: Closed({ id: Whole(), node: NodeIdSchema, from: MachineState, state: MachineState, detail: Detail }),
  begins: (_, { node, from }) => (from === 'waiting' ? { kind: 'upgrade', machines: [node] } : undefined),
  apply: (change, { id, node, from, state, detail }) => {
    const upgrade = latestUpgrade(change.state);
    const before = upgradeMachines.get(change.state, node)?.state;
    if (upgrade?.id !== id || before !== from || !NEXT_STATES[before]?.includes(state))
      return refused('stale', 'the upgrade has moved on');
    if (upgrade.state !== 'running' && before !== 'restarting')
      return refused('stale', `the upgrade is ${upgrade.state}`);
    upgradeMachines.put(change, node, { state, detail, at: change.at });
    const name = peerName(change.state, node);
    if (state === 'upgraded') addEvent(change, 'peer.upgraded', name, `${name} runs ${upgrade.release.id}`);
    if (state === 'failed' && upgrade.state === 'running') setState(change, upgrade, 'stopped', `: ${name}: ${detail}`);
    return OK;
  },
});

const chooseMachine: ControllerStep = (ctx) => {
  const { state, self, isAlive } = ctx;
  const id = latestUpgrade(state)?.id ?? 0;
  const meta = { by: self, at: ctx.wall };
  const set = (node: NodeId, from: MachineState, next: MachineState) => ({
    commands: [setMachine.create(meta, { id, node, from, state: next, detail: '' })],
  });
  // Even a lost one keeps its turn: the release may be what took it down.
  if (machinesIn(state, 'restarting').length > 0) return {};
  const [preparing] = machinesIn(state, 'preparing');
  const waiting = machinesIn(state, 'waiting');
  if (!preparing && waiting.length === 0) return { commands: [endUpgrade.create(meta, { id, state: 'done' })] };
  const wait = waitForUnsure(ctx);
  if (wait) return wait;
  if (preparing) return isAlive(preparing) ? {} : set(preparing, 'preparing', 'waiting');
  const next = nextMachine(ctx, 'upgrade', waiting);
  return next === undefined || conflictOf(state, { kind: 'upgrade', machines: [next] })
    ? {}
    : set(next, 'waiting', 'preparing');
};

function upgradeOperations(state: ClusterState): Operation[] {
  const upgrade = latestUpgrade(state);
  if (upgrade?.state !== 'running') return [];
  return turnTaking(state, 'upgrade', {
    turns: machinesIn(state, 'preparing', 'restarting'),
    waiting: machinesIn(state, 'waiting'),
    cancel: (change) => endUpgrade.apply(change, { id: upgrade.id, state: 'cancelled' }),
  });
}

export const peerUpgradesCore: FeatureCore = {
  records: [upgrades, upgradeMachines, upgradeFiles],
  commands: [storeFile, startUpgrade, endUpgrade, setMachine],
  afterApply: {
    since: 10,
    run: () => {},
    operations: { kind: 'upgrade', list: upgradeOperations },
    trialMs: (state, node) => {
      const upgrade = latestUpgrade(state);
      return upgrade && upgradeMachines.get(state, node)?.state === 'restarting' ? trialMs(upgrade) : undefined;
    },
    // After a rollback the master may still have the new release's facts about the machine.
    holdsVersion: (state, node) => {
      const machine = upgradeMachines.get(state, node)?.state;
      return machine === 'restarting' || (machine === 'failed' && latestUpgrade(state)?.state === 'stopped');
    },
  },
  controllers: [
    { name: 'upgrade', isActive: (state) => latestUpgrade(state)?.state === 'running', create: () => chooseMachine },
  ],
};
