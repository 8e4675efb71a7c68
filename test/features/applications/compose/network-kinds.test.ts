import { describe, expect, it } from 'vitest';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { applyEntry } from '#core/state/state.ts';
import { oneOffDocument } from '#features/applications/compose/cli/run-document.ts';
import { deploymentCommands } from '#features/applications/compose/core/commands.ts';
import { planDeployment } from '#features/applications/compose/core/plan.ts';
import { stackNetwork } from '#features/applications/compose/core/stack-networks.ts';
import { stackFromText } from '#features/applications/compose/document.ts';
import { joinDockerNetworks } from '#features/applications/compose/translate/docker-networks.ts';
import { networksToSettle, settleNetwork } from '#features/applications/compose/translate/network-kinds.ts';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import { encodeCommand } from '#model/command-codec.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, nodeId, wallMs } from '#model/ids.ts';
import { type Draft, init, START } from '#test/core/state/fixtures.ts';
import { errorsOf, load, web } from './project.ts';

const META = { by: nodeId('n1'), at: wallMs(START) };
const file = (network: string, attachment = '{}', ...lines: string[]): string =>
  `${web(`networks: {net: ${attachment}}`, ...lines)}\nnetworks: {net: {${network}}}`;
const AT = '{ipv4_address: 192.0.2.9}';
const PORTS = 'ports: ["53:53/udp"]';
const PLAIN = [{ name: 'shop_net', aliases: ['web'] }];

function translate(compose: string) {
  const { tasks, warnings } = stackFromText({ name: 'shop', compose });
  return { ...tasks[0]?.spec, document: tasks[0]?.document ?? {}, warnings };
}

describe('translation', () => {
  it('keeps a fixed address in its network', () => {
    expect(translate(file('ipam: {config: [{subnet: 192.0.2.0/24}]}', AT, PORTS))).toMatchObject({
      networks: [{ address: '192.0.2.9' }],
      ports: [{ host: 53 }],
      warnings: [],
    });
  });

  it.each(['macvlan', 'ipvlan'])('makes a floating address of one in a %s network', (driver) => {
    expect(translate(file(`driver: ${driver}, driver_opts: {parent: eth0}`, AT, PORTS))).toMatchObject({
      address: '192.0.2.9',
      onPartition: 'stop',
      networks: [{ lan: true }],
      ports: [],
      warnings: [expect.stringContaining('all ports answer at 192.0.2.9')],
    });
    expect(translate(file(`driver: ${driver}`)).warnings).toEqual([expect.stringContaining('give it an ipv4_address')]);
  });

  it('publishes ports only beside an ordinary network', () => {
    expect(translate(file('internal: true', '{}', PORTS))).toMatchObject({ networks: [{ internal: true }], ports: [] });
    expect(translate(file('internal: true', '{}, default: {}', PORTS)).ports).toHaveLength(1);
  });

  it.each([
    [file('', '{ipv4_address: db}'), 'compose.yaml:4: services.web.networks.net.ipv4_address: expected an IPv4'],
    [file('driver: macvlan', AT, 'scale: 2'), 'services.web.networks: address: belongs to one replica'],
  ])('names the line of a mistake', (compose, message) => {
    expect(errorsOf(() => translate(compose))).toContain(message);
  });

  it.each([true, false])('gives a one-off task neither an address nor a way out, aliases: %s', (useAliases) => {
    const run = (compose: string) =>
      oneOffDocument(
        translate(compose).document,
        {},
        { name: 'run', useAliases, deps: false, tty: false, interactive: false },
      );
    expect(run(file('internal: true', AT)).networks).toMatchObject([{ internal: true }]);
    for (const network of ['internal: true', 'driver: macvlan'])
      expect(JSON.stringify(run(file(network, AT)))).not.toMatch(/192\.0\.2\.9|"lan"/);
  });

  it('takes the kind of an external network from Docker, and puts no relay on the LAN', () => {
    const inDocker = (kind: 'lan' | 'internal') => {
      const project = load(file('external: true', AT));
      joinDockerNetworks(project, 'here', ['net']);
      for (const network of networksToSettle(project))
        settleNetwork(project, network, undefined, { machine: 'here', networks: ['net'], [kind]: ['net'] });
      return translateProject(project).tasks[0]?.spec.networks;
    };
    expect(inDocker('lan')).toEqual([{ name: 'net', aliases: ['web'], lan: true }]);
    expect(inDocker('internal')).toMatchObject([{ address: '192.0.2.9', internal: true, dockerOn: 'here' }]);
  });
});

describe('deployment', () => {
  function cluster(version: number, hasServiceNetwork = true) {
    const state = createState(createCatalog(FEATURE_CORES));
    const run = (draft: Draft) => {
      const command = encodeCommand({ ...META, ...draft } as Command);
      expect(applyEntry(state, logIndex(state.applied + 1), command).result).toMatchObject({ ok: true });
    };
    const upgrade = (value: number) => run({ type: 'setting.set', key: 'cluster.version', value: String(value) });
    run(init);
    upgrade(version);
    run({ type: 'feature', name: 'network.configure', body: { values: { range: '10.200.0.0/22' }, overwrite: true } });
    const endpoint = { address: '192.0.2.1', mtu: 1500, publicKey: `${'A'.repeat(43)}=` };
    if (hasServiceNetwork) run({ type: 'feature', name: 'network.register', body: endpoint });
    const up = (compose: string, name = 'shop') => {
      const { tasks, warnings } = stackFromText({ name, compose }, undefined, (...names) =>
        stackNetwork(state, ...names),
      );
      const specs = tasks.map(({ spec }) => spec);
      const plan = planDeployment(state, { name, specs });
      deploymentCommands(META, { name, id: `d${state.applied}`, source: '', specs }).forEach(run);
      return { ...specs[0], action: plan.ok && plan.steps[0]?.action, warning: warnings.join() };
    };
    return { up, upgrade };
  }

  it.each([
    ['driver: bridge', AT, { address: '192.0.2.9' }],
    ['driver: macvlan', AT, { lan: true }],
  ])('leaves a stack of an earlier release with %s as it is, until it is asked', (network, attachment, fields) => {
    const { up, upgrade } = cluster(10);
    const withSetting = (value: boolean) => file(`${network}, x-task-org: {enforce: ${value}}`, attachment, PORTS);
    const unchanged = file(network, attachment, PORTS);
    expect(up(withSetting(false)).networks).toEqual(PLAIN);
    upgrade(14);
    for (let i = 0; i < 2; i++)
      expect(up(unchanged)).toMatchObject({ action: 'unchanged', warning: expect.stringContaining('{enforce: true}') });
    expect(up(withSetting(false))).toMatchObject({ action: 'unchanged', warning: '' });
    expect(up(withSetting(true))).toMatchObject({ action: 'update', networks: [fields] });
    expect(up(unchanged).action).toBe('unchanged');
  });

  it('applies an edit to a stack of this release at once', () => {
    const { up } = cluster(11);
    up(file(''));
    expect(up(file('internal: true'))).toMatchObject({ networks: [{ internal: true }], warning: '' });
    expect(up(file('')).networks).toEqual(PLAIN);
    expect(up(file('internal: true')).networks).toMatchObject([{ internal: true }]);
  });

  it('closes the internal network of a stack that an earlier release left open', () => {
    const { up, upgrade } = cluster(10);
    expect(up(file('')).networks).toEqual(PLAIN);
    upgrade(11);
    expect(up(file('internal: true'))).toMatchObject({ action: 'update', networks: [{ internal: true }], warning: '' });
  });

  it.each([
    ['internal', 'internal: true', { internal: true }],
    ['enable_icc', 'driver_opts: {com.docker.network.bridge.enable_icc: "false"}', { icc: false }],
    ['enable_ip_masquerade', 'driver_opts: {com.docker.network.bridge.enable_ip_masquerade: 0}', { masquerade: false }],
  ])('honours %s, also as an external network, or refuses it without a service network', (key, network, fields) => {
    expect(errorsOf(() => cluster(15, false).up(file(network)))).toContain(`${key} cannot be enforced`);
    const { up } = cluster(15);
    expect(up(file(`name: back, ${network}`))).toMatchObject({ networks: [fields], warning: '' });
    expect(up(file('name: back, external: true'), 'other').networks).toMatchObject([fields]);
  });

  it('gives an external network the kind that it has in the cluster', () => {
    const { up } = cluster(11);
    up(file('name: back, internal: true'), 'first');
    up(file('name: lan, driver: macvlan', AT), 'second');
    expect(up(file('name: back, external: true')).networks).toMatchObject([{ internal: true }]);
    expect(up(file('name: lan, external: true', '{ipv4_address: 192.0.2.10}')).address).toBe('192.0.2.10');
  });
});
