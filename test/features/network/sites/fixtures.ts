import { expect } from 'vitest';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import { exclusionOf, type Firewall } from '#features/network/service-network/core.ts';
import { dueReport, type OwnLink } from '#features/network/sites/core/report.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, nodeId, taskId, wallMs } from '#model/ids.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { type Draft, HOUR, peer, START } from '#test/core/state/fixtures.ts';
import { taskSpec } from '#test/model/fixtures.ts';

export interface Place {
  /** Machines of one `lan` connect directly. */
  readonly lan: string;
  readonly address: string;
  readonly router?: string;
  readonly firewall?: Firewall;
}

export const at = (lan: 'home' | 'other', host: number): Place => ({
  lan,
  address: `192.168.1.${host}`,
  router: lan === 'home' ? '02:00:00:00:00:01' : '02:00:00:00:00:02',
});
export const VM: Place = { lan: 'provider', address: '203.0.113.7', router: '02:00:00:00:00:03' };
export const DB: Partial<TaskSpec> = {
  runtime: 'docker',
  image: 'db',
  ports: [{ host: 5432, container: 5432, protocol: 'tcp', mode: 'ingress' }],
};
export const feature = (name: string, body: object): Draft => ({ type: 'feature', name, body });

/** The first machine founds it. Nobody has reported yet. */
export function sites(initial: Record<string, Place>, version = 15) {
  const state = createState(createCatalog(FEATURE_CORES));
  const places = new Map(Object.entries(initial));
  const down = new Set<string>();
  const [founder = ''] = places.keys();
  const run = (draft: Draft, by = founder): void => {
    const { result } = apply(state, logIndex(state.applied + 1), { ...draft, by, at: START } as Command);
    expect(result).toEqual({ ok: true });
  };
  const member = (name: string) => peer(name, { addresses: [`/ip4/${places.get(name)?.address}/tcp/7420`] });
  const admit = (name: string): void => run({ type: 'peer.admit', peer: member(name), invitationId: null });
  const upgrade = (to: number): void => run({ type: 'setting.set', key: 'cluster.version', value: `${to}` });
  /** Returns whether the machine had anything to report. */
  function report(name: string): boolean {
    const { lan, address, router, firewall } = places.get(name) as Place;
    const link: OwnLink = { subnets: [address.replace(/\d+$/, '0/24')], ...(router && { router }) };
    const contacts = [...places]
      .filter(([other]) => other !== name && !down.has(other))
      .map(([other, place]) => ({
        node: nodeId(other),
        remoteHost: place.lan === lan ? place.address : '198.51.100.1',
        localHost: address,
      }));
    const due = dueReport({ state, self: nodeId(name), links: [link], firewall, contacts });
    if (due !== undefined) run(feature('site.report', due), name);
    return due !== undefined;
  }
  function settle(): void {
    const round = () => [...places.keys()].filter((name) => !down.has(name) && report(name));
    for (let i = 0; i < 3; i++) round();
    expect(round()).toEqual([]);
  }
  const specOf = (name: string): TaskSpec => taskNamed(state, name)?.spec ?? expect.unreachable(`no task ${name}`);
  run({
    type: 'cluster.init',
    cluster: { clusterId: 'c1', epoch: 1, epochId: 'e1', name: 'c' },
    founder: member(founder),
  } as Draft);
  for (const name of [...places.keys()].slice(1)) admit(name);
  upgrade(version);
  run(feature('network.configure', { values: { range: '10.200.0.0/14' }, overwrite: false }));
  return {
    ...{ state, places, down, run, report, settle, upgrade, specOf },
    join(name: string, place: Place): void {
      places.set(name, place);
      admit(name);
    },
    remove(name: string): void {
      places.delete(name);
      run({ type: 'peer.remove', nodeId: nodeId(name) });
    },
    /** The master proposes what `from` has taken in. */
    submit(name: string, from: string, spec: Partial<TaskSpec> = DB): void {
      const [id, expiresAt] = [taskId(`${name}-${state.applied}`), wallMs(START + HOUR)];
      run({
        type: 'task.submit',
        submission: { id, spec: taskSpec({ ...spec, name }), nonce: 'n', expiresAt, from: nodeId(from) },
      });
    },
    up(stack: string, by: string, services: Record<string, Partial<TaskSpec>>): void {
      const specs = Object.entries(services).map(([service, spec]) =>
        taskSpec({ ...spec, name: `${stack}-${service}`, stack, service }),
      );
      run(
        feature('stack.deploy', {
          name: stack,
          id: `${state.applied}`,
          source: '',
          parts: 0,
          specs,
          recreate: false,
          remove: [],
        }),
        by,
      );
    },
    /** The members that publish a task. */
    open: (name: string): string[] =>
      [...state.peers.keys()].filter((node) => exclusionOf(state, specOf(name), node) === undefined).sort(),
  };
}

/** The VM is the founder and the master. Both homes use the same subnet. */
export function twoHomes() {
  const cluster = sites({ vm: VM, a: at('home', 10), b: at('home', 11), x: at('other', 12) });
  cluster.settle();
  return cluster;
}
