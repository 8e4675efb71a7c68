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
import { version10 } from '#model/released/v10.ts';
import { version11 } from '#model/released/v11.ts';
import { version12 } from '#model/released/v12.ts';
import { version13 } from '#model/released/v13.ts';
import { version14 } from '#model/released/v14.ts';
import { version8 } from '#model/released/v8.ts';
import { version9 } from '#model/released/v9.ts';
import { REPLICATION_VERSION } from '#model/task-replication.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { loadStateMachine, RELEASES } from '#test/fixtures/releases.ts';

// Compares this source with that of earlier releases, without starting peers.

const FROZEN = [
  ['0.2.0', version8],
  ['0.3.0', version9],
  ['0.4.0', version10],
  ['0.5.0', version11],
  ['0.6.0', version12],
  ['0.7.0', version13],
  ['0.8.0', version14],
] as const;

describe.skipIf(lacks('release')).each(FROZEN)('release %s', { timeout: 180_000 }, (release, frozen) => {
  const version = RELEASES[release];
  /** Of the simulated clusters. CI has more than one size only for the latest release. */
  const sizes = !lacks('soak') ? [2, 3, 5] : release === FROZEN.at(-1)?.[0] ? [2, 3] : [3];
  let released: Awaited<ReturnType<typeof loadStateMachine>>;
  beforeAll(async () => {
    released = await loadStateMachine(release);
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
      messages: plain(
        released.MESSAGE_SCHEMAS
          ? Object.entries(released.MESSAGE_SCHEMAS)
          : [
              ...Object.entries(released.CHANNELS).flatMap(([channel, schemas]) =>
                Object.entries(schemas).map(([type, schema]) => [`${channel}/${type}`, schema] as const),
              ),
              ['gossip/tasks', released.SubmissionSchema],
              ['gossip/log', released.CommittedEntries],
            ],
      ),
    });
  });

  /** Keeps simulated clusters at the released version: they are founded at it, and every machine reports it. */
  function holdVersion(): void {
    const { hostFacts, propose } = World.prototype;
    World.prototype.hostFacts = function (machine) {
      const facts = hostFacts.call(this, machine);
      // An agent reports this only to a cluster that supports replicated volumes.
      const { canReplicate: _, ...resources } = facts.resources;
      return Object.assign(facts, { wireVersion: version }, version < REPLICATION_VERSION && { resources });
    };
    World.prototype.propose = function (machine, command, then) {
      const { type, cluster } = command;
      const held = type === 'cluster.init' ? { cluster: { ...(cluster as object), version: version } } : {};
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
    const [problems, seen] = [new Set<string>(), new Set<string>()];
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
