import type Docker from 'dockerode';
import { describe, expect, it } from 'vitest';
import { enginePortAddress } from '#adapters/docker/engine-settings.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import { defaultBindings } from '#features/applications/adopt/docker/inspection.ts';
import { withChoices } from '#features/applications/compose/translate/adoption.ts';
import { networksToSettle, settleNetwork } from '#features/applications/compose/translate/network-kinds.ts';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import type { Command } from '#model/commands.ts';
import { logIndex } from '#model/ids.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import { documentOf } from '#model/task-document-of.ts';
import { HOST_BINDING_OPTION } from '#model/task-network.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { withDefaultPortAddress } from '#services/api/default-port-address.ts';
import { type Draft, init, START, submit } from '#test/core/state/fixtures.ts';
import { taskSpec } from '#test/model/fixtures.ts';
import { load, web } from './project.ts';

const PORT = { host: 8080, container: 80, protocol: 'tcp' } as const;
const OPEN = { ...PORT, mode: 'ingress' } as const;
const LOOPBACK = { ...PORT, hostIp: '127.0.0.1', inherited: true } as const;
const LOCAL = `{driver_opts: {${HOST_BINDING_OPTION}: 127.0.0.1}}`;

const file = (ports: string, networks = 'a: {}', joined = '[a]'): string =>
  `${web(`ports: [${ports}]`, `networks: ${joined}`)}\nnetworks: {${networks}}`;
const specOf = (project: ReturnType<typeof load>) => translateProject(project).tasks[0]?.spec as TaskSpec;
const portsOf = (...args: Parameters<typeof file>) => specOf(load(file(...args))).ports;

describe('a Compose file', () => {
  it.each([
    ['"8080:80"', OPEN],
    ['"0.0.0.0:8080:80"', { ...OPEN, family: 'ipv4' }],
    ['"[::]:8080:80"', { ...OPEN, family: 'ipv6' }],
    ['"0.0.0.0:8080:80", "[::]:8080:80"', { ...OPEN, family: 'both' }],
  ])('publishes %s for the families that it names', (ports, port) => expect(portsOf(ports)).toEqual([port]));

  it('takes the address from the network that has the ports under Docker', () => {
    expect(portsOf('"8080:80"', `a: ${LOCAL}`)).toEqual([LOOPBACK]);
    expect(portsOf('"0.0.0.0:8080:80"', `a: ${LOCAL}`)).toEqual([{ ...OPEN, family: 'ipv4' }]);
    expect(portsOf('"8080:80"', `a: {}, b: ${LOCAL}`, '[b, a]')).toEqual([OPEN]);
    expect(portsOf('"8080:80"', `a: {internal: true}, b: ${LOCAL}`, '[b, a]')).toEqual([LOOPBACK]);
    expect(portsOf('"8080:80"', `a: {}, b: ${LOCAL}`, '{a: {}, b: {gw_priority: 1}}')).toEqual([LOOPBACK]);
  });

  it("takes it from Docker's network if that is external", () => {
    const project = load(file('"8080:80"', 'a: {external: true}'));
    const options = [{ network: 'a', values: { [HOST_BINDING_OPTION]: '127.0.0.1' } }];
    for (const network of networksToSettle(project))
      settleNetwork(project, network, undefined, { machine: 'here', networks: ['a'], options });
    expect(specOf(project).ports).toEqual([LOOPBACK]);
  });
});

it.each([
  [['127.0.0.1'], { ...LOOPBACK, everyMachine: true }],
  [['0.0.0.0'], { ...OPEN, family: 'ipv4', inherited: true }],
  [['0.0.0.0', '::'], { ...OPEN, family: 'both' }],
])('an adopted port stays at %j', (real, port) => {
  const named = { '81/tcp': [{ HostIp: '192.0.2.1', HostPort: '8081' }] };
  const addresses = defaultBindings({
    HostConfig: { PortBindings: { ...named, '80/tcp': [{ HostIp: '', HostPort: '8080' }] } },
    NetworkSettings: { Ports: { ...named, '80/tcp': real.map((HostIp) => ({ HostIp, HostPort: '8080' })) } },
  } as unknown as Docker.ContainerInspectInfo);
  const choices = { replication: false, binds: [], volumes: [], bindings: [{ service: 'web', addresses }] };
  const spec = specOf(withChoices(load(file('"8080:80"')), choices));
  expect(spec.ports).toEqual([port]);
  expect(parseTaskDocument(documentOf(spec))).toMatchObject({ spec: { ports: [port] } });
});

describe("the engine's default address", () => {
  const engine = (flags: string, settings: object = {}) => {
    const files: Record<string, string> = {
      '/var/run/docker.pid': '7',
      '/proc/7/cmdline': `dockerd ${flags}`.replaceAll(' ', '\0'),
      '/etc/docker/daemon.json': JSON.stringify(settings),
    };
    return (network: 'default' | 'created') => enginePortAddress(network, (path) => files[path]);
  };
  const HARDENED = engine(`--default-network-opt bridge=${HOST_BINDING_OPTION}=127.0.0.1`);
  const USUAL = engine('--ipv6 --iptables=true');
  function stateWith(version: number, ...specs: TaskSpec[]) {
    const state = createState(createCatalog([]));
    const upgrade: Draft = { type: 'setting.set', key: 'cluster.version', value: String(version) };
    for (const draft of [init, upgrade, ...specs.map((spec) => submit(spec.name, spec))])
      apply(state, logIndex(state.applied + 1), { ...draft, by: 'n1', at: START } as Command);
    return state;
  }
  const service = specOf(load(file('"8080:80"')));
  const run = taskSpec({ runtime: 'docker', ports: [PORT] });

  it.each([
    [HARDENED, [LOOPBACK, PORT]],
    [engine('', { 'default-network-opts': { bridge: { [HOST_BINDING_OPTION]: '127.0.0.1' } } }), [LOOPBACK, PORT]],
    [engine('--ip 127.0.0.1'), [OPEN, LOOPBACK]],
    [engine('', { ip: '127.0.0.1' }), [OPEN, LOOPBACK]],
    [engine('--ip=0.0.0.0'), [OPEN, PORT]],
    [USUAL, [OPEN, PORT]],
  ])('counts for created networks or for the default one, case %#', (address, ports) => {
    const settled = [service, run].map((spec) => withDefaultPortAddress(stateWith(15), spec, undefined, address));
    expect(settled.flatMap((spec) => spec.ports)).toEqual(ports);
  });

  it('stays when another machine deploys, until the file names an address', () => {
    const state = stateWith(15, withDefaultPortAddress(stateWith(15), service, undefined, HARDENED));
    const again = (spec: TaskSpec) => withDefaultPortAddress(state, spec, undefined, USUAL).ports;
    expect(again(service)).toEqual([LOOPBACK]);
    expect(again({ ...service, name: 'same-network' })).toEqual([LOOPBACK]);
    expect(again(run)).toEqual([PORT]);
    expect(again(specOf(load(file('"0.0.0.0:8080:80"'))))).toEqual([{ ...OPEN, family: 'ipv4' }]);
  });

  it('changes no port that an edit keeps, and adds no field that it need not or cannot store', () => {
    expect(withDefaultPortAddress(stateWith(15), service, service, HARDENED).ports).toEqual([OPEN]);
    const both = specOf(load(file('"0.0.0.0:8080:80", "[::]:8080:80"')));
    expect(withDefaultPortAddress(stateWith(15), both, undefined, USUAL).ports).toEqual([OPEN]);
    expect(withDefaultPortAddress(stateWith(14), service, undefined, HARDENED).ports).toEqual([
      { ...PORT, hostIp: '127.0.0.1' },
    ]);
  });
});
