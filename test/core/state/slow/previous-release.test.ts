import type { TSchema } from 'typebox';
import { afterEach, beforeAll, describe, expect, test, vi } from 'vitest';
import { plainSchema } from '../../../../config/tooling/schema-set.ts';
import { dumpState } from '#core/state/snapshot.ts';
import { runCampaign } from '#test/simulate/campaign.ts';
import { Network } from '#test/simulate/world/network.ts';
import { World } from '#test/simulate/world/world.ts';
import { stableText } from '#core/state/stable.ts';
import * as current from '#core/state/state.ts';
import type { Applied, ClusterState } from '#core/state/types.ts';
import { checker } from '#model/record-schemas.ts';
import { misfits } from '#model/released/misfit.ts';
import { version14 as frozen } from '#model/released/v14.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { loadStateMachine, PREVIOUS_RELEASE, PREVIOUS_VERSION, type StateMachine } from '#test/fixtures/releases.ts';

// Compares this source with that of the previous release, without starting peers. test/stored has the logs of all releases.

describe.skipIf(lacks('release'))('the previous release', { timeout: 180_000 }, () => {
  /** Of the simulated clusters. */
  const sizes = lacks('soak') ? [2, 3] : [2, 3, 5];
  let released: StateMachine;
  beforeAll(async () => {
    released = await loadStateMachine(PREVIOUS_RELEASE);
  });
  const originals = [World, Network].map(
    ({ prototype }) => [prototype, Object.getOwnPropertyDescriptors(prototype)] as const,
  );
  afterEach(() => {
    vi.restoreAllMocks();
    for (const [prototype, methods] of originals) Object.defineProperties(prototype, methods);
  });

  test('has exactly the frozen schemas', () => {
    const { commands, records } = released.createCatalog(released.FEATURE_CORES);
    const plain = (entries: (readonly [string, object])[]) =>
      Object.fromEntries(entries.map(([name, schema]) => [name, plainSchema(schema)]));
    expect(frozen()).toEqual({
      commands: plain(Object.entries(released.COMMAND_SCHEMAS)),
      featureCommands: plain([...commands].map(([name, { schema }]) => [name, schema])),
      records: plain([...records].map(([prefix, { schema }]) => [prefix, schema])),
      messages: plain(Object.entries(released.MESSAGE_SCHEMAS)),
    });
  });

  /** Keeps simulated clusters at the released version: they are founded at it, and every machine reports it. */
  function holdVersion(): void {
    const { hostFacts, propose } = World.prototype;
    World.prototype.hostFacts = function (machine) {
      return Object.assign(hostFacts.call(this, machine), { wireVersion: PREVIOUS_VERSION });
    };
    World.prototype.propose = function (machine, command, then) {
      const { type, cluster } = command;
      const held = type === 'cluster.init' ? { cluster: { ...(cluster as object), version: PREVIOUS_VERSION } } : {};
      propose.call(this, machine, { ...command, ...held }, then);
    };
  }

  /** Reports each message that the release would drop. */
  function checkMessages(problems: Set<string>, seen: Set<string>): void {
    const schemas = Object.entries(frozen().messages);
    const checks = new Map(schemas.map(([name, schema]) => [name, { schema, fits: checker(schema as TSchema) }]));
    const check = (name: string, message: object): void => {
      seen.add(name);
      const known = checks.get(name);
      if (!known?.fits(message, Number.POSITIVE_INFINITY).ok)
        problems.add(`${name}: ${known ? misfits(known.schema, message)[0]?.join('.') : 'unknown message'}`);
    };
    const { send, publish } = Network.prototype;
    Network.prototype.send = function (from, to, effect) {
      check(`${effect.channel}/${effect.message.type}`, effect.message);
      send.call(this, from, to, effect);
    };
    Network.prototype.publish = function (from, gossip) {
      if (gossip.topic !== 'members') check(`gossip/${gossip.topic}`, gossip.message);
      else
        check(`${gossip.message.type === 'updates' ? 'membership' : 'facts'}/${gossip.message.type}`, gossip.message);
      publish.call(this, from, gossip);
    };
  }

  /** Applies each log entry with the release too, and reports where the outcomes differ. */
  function compareApply(problems: Set<string>, seen: Set<string>): void {
    const catalog = released.createCatalog(released.FEATURE_CORES);
    const twins = new WeakMap<ClusterState, ClusterState>();
    const outcome = ({ result, puts }: Applied) => stableText([result.ok, puts]);
    const { applyEntry } = current;
    vi.spyOn(current, 'applyEntry').mockImplementation((state, index, bytes, read) => {
      const twin = twins.get(state) ?? released.restoreState(dumpState(state), state.applied, catalog);
      twins.set(state, twin);
      const [ours, theirs] = [applyEntry(state, index, bytes, read), released.applyEntry(twin, index, bytes)];
      seen.add(ours.command.type);
      if (outcome(ours) !== outcome(theirs)) problems.add(`${outcome(ours)} instead of ${outcome(theirs)}`);
      return ours;
    });
  }

  test('can read every message of a simulated cluster at its version, and applies every entry alike', () => {
    const problems = new Set<string>();
    const seen = new Set<string>();
    holdVersion();
    checkMessages(problems, seen);
    compareApply(problems, seen);
    for (const machines of sizes)
      runCampaign({ seed: `upgrade-${machines}`, machines, seconds: 120, faultEveryMs: 8000, tasks: 6 });
    expect([...problems].slice(0, 5)).toEqual([]);
    expect([...seen]).toEqual(
      expect.arrayContaining(['facts/facts-full', 'slot.assign', 'slot.close', 'backup.commit']),
    );
  });
});
