import { describe, expect, it } from 'vitest';
import { createLogApplier } from '#core/peer/log-applier.ts';
import { createProposals } from '#core/peer/proposals.ts';
import { checkProposal, upgradeBlockers, versionController } from '#core/peer/version-gate.ts';
import { createState, dumpState, restoreState } from '#core/state/snapshot.ts';
import { applyEntry } from '#core/state/state.ts';
import { clusterVersion, PREVIOUS_RELEASE } from '#model/cluster-version.ts';
import { encodeCommand } from '#model/command-codec.ts';
import { logIndex, nodeId } from '#model/ids.ts';
import { unreadableAt } from '#model/released/commands.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import { makeSpec } from '#test/simulate/campaign.ts';
import { stateDigest } from '../state/state-digest.ts';

const bytes = (command: object) => encodeCommand({ by: 'n1', at: 1, ...command } as never);
const peer = (id: string) => ({
  nodeId: id,
  name: id,
  addresses: [],
  labels: {},
  priority: 0,
  witness: false,
  availability: 'active',
});
const init = (more = {}) =>
  bytes({
    type: 'cluster.init',
    cluster: { clusterId: 'c', epoch: 1, epochId: 'e', name: 'c', ...more },
    founder: peer('n1'),
  });
const set = (key: string, value: unknown) => bytes({ type: 'setting.set', key, value: `${value}` });
const raise = set('cluster.version', RECORDS_VERSION);

function stateOf(...entries: Uint8Array[]) {
  const state = createState();
  for (const [i, entry] of entries.entries()) applyEntry(state, logIndex(i + 1), entry);
  return state;
}

describe('the cluster version', () => {
  it.each([undefined, 12, 14])('refuses a new field at version %s until it is raised', (version) => {
    const update = bytes({ type: 'task.update', taskId: 't', spec: { ...makeSpec('web', false), noBackup: true } });
    const first = init(version && { version });
    expect(checkProposal(stateOf(first), update)?.reason).toMatch(/'noBackup' is not supported at cluster version 14/);
    expect(checkProposal(stateOf(first, raise), update)).toBeUndefined();
  });

  it('is raised by an entry that version 7 can decode, and never lowered', () => {
    expect(
      unreadableAt(7, { type: 'setting.set', by: 'n1', at: 1, key: 'cluster.version', value: '14' } as never),
    ).toBeUndefined();
    expect(clusterVersion(stateOf(init(), raise, set('cluster.version', 7), set('cluster.version', '')))).toBe(
      RECORDS_VERSION,
    );
  });

  it('keeps invalid commands out of the log', () => {
    expect(checkProposal(stateOf(init(), raise), set('not a key', 1))?.reason).toContain('invalid command');
  });

  it('waits for members that are older, offline or not heard from', () => {
    const admit = (id: string) => bytes({ type: 'peer.admit', peer: peer(id), invitationId: null });
    const state = stateOf(init(), admit('old'), admit('offline'), admit('silent'));
    const versions = Object.entries({ n1: RECORDS_VERSION, old: 7, offline: RECORDS_VERSION });
    const facts = new Map(versions.map(([id, wireVersion]) => [nodeId(id), { wireVersion } as never]));
    expect(upgradeBlockers(state, facts, (id) => id !== 'offline')).toEqual(['old', 'offline', 'silent']);
  });

  it('gives the same state on a peer that applied the raise before its own upgrade', () => {
    const stored = [...dumpState(stateOf(init())), { key: 'setting/cluster.version', value: `${RECORDS_VERSION}` }];
    expect(stateDigest(restoreState(stored, logIndex(2)))).toBe(stateDigest(stateOf(init(), raise)));
  });
});

describe('a cluster that has skipped the previous release', () => {
  const offline = bytes({ type: 'peer.admit', peer: peer('offline'), invitationId: null });

  /** Applies what the master appends for one command of a client. */
  function appended(state: ReturnType<typeof stateOf>) {
    const versions: number[] = [];
    const stepConsensus = ({ proposals }: { proposals: { bytes: Uint8Array }[] }) => {
      for (const proposal of proposals) {
        versions.push(clusterVersion(state));
        applyEntry(state, logIndex(state.applied + 1), proposal.bytes);
      }
    };
    const ctx = { self: 'n1', wall: () => 1, state: () => state, stepConsensus };
    const proposals = createProposals(
      ctx as never,
      { proposed: () => 1 } as never,
      { proposed() {} } as never,
      () => false,
    );
    proposals.propose([{ type: 'setting.set', by: 'n1', at: 1, key: 'a', value: 'b' } as never], { kind: 'master' });
    return versions;
  }

  it.each([7, 13])('is raised from %i before any other command of this release is applied', (version) => {
    const state = stateOf(init(version > 7 && { version }), offline);
    expect(appended(state)).toEqual([version, PREVIOUS_RELEASE.records]);
    expect(state.settings.get('a')).toBe('b');
    expect(appended(state)).toEqual([PREVIOUS_RELEASE.records]);
  });

  it('is raised that far, and no further, although a member is offline', () => {
    const state = stateOf(init({ version: 12 }), offline);
    const ctx = { state, self: 'n1', wall: 1, facts: new Map(), isAlive: (id: string) => id === 'n1' };
    const step = () => versionController.create()(ctx as never, 0 as never).commands ?? [];
    for (const command of step()) applyEntry(state, logIndex(state.applied + 1), encodeCommand(command));
    expect(clusterVersion(state)).toBe(PREVIOUS_RELEASE.records);
    expect(step()).toEqual([]);
  });
});

it.each([
  ['an unknown command', bytes({ type: 'from.the.future' })],
  ['an unknown field', bytes({ type: 'setting.set', key: 'a', value: 'b', ttl: 1 })],
  ['a higher cluster version', set('cluster.version', RECORDS_VERSION + 1)],
])('a peer stops applying at %s', (_, newer) => {
  const state = stateOf(init(), raise);
  const effects: unknown[] = [];
  const ctx = { state: () => state, emit: (effect: unknown) => effects.push(effect) };
  const parts = { proposals: { applied: () => {} }, submissions: { settle: () => {} } };
  const records = createLogApplier(ctx as never, parts as never, {} as never);
  const entry = (index: number, command: Uint8Array) =>
    ({ index, payload: { kind: 'command', bytes: command } }) as never;
  records.apply([entry(3, set('before', 1)), entry(4, newer), entry(5, set('after', 1))]);
  records.apply([entry(6, set('later', 1))]);
  expect([state.applied, ...state.settings.keys()]).toEqual([3, 'before']);
  expect(JSON.stringify(effects)).toContain('upgrade this peer');
});
