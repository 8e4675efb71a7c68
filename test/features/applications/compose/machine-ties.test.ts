import { describe, expect, it } from 'vitest';
import { waitingServices, withTiesTo } from '#features/applications/adopt/plan/waiting.ts';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import { whyBoundToMachine } from '#core/scheduling/machine-bound.ts';
import { nodeId } from '#model/ids.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import { documentOf } from '#model/task-document-of.ts';
import { nodeFacts } from '#test/core/master/harness.ts';
import { assign } from '#test/core/state/fixtures.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';
import { load, web } from './project.ts';

const HOST_GATEWAY = 'extra_hosts: ["host.docker.internal:host-gateway"]';
const SOCKET = "volumes: ['/var/run/docker.sock:/var/run/docker.sock']";
const LOOPBACK = "ports: ['127.0.0.1:8080:80']";
const ALLOW = ['privileged', 'engine-socket', '/dev'];

/** Deployments go to n2. `allowing`: the machines with the grants in `ALLOW`. */
async function cluster({ version = 15, allowing = ['n1', 'n2', 'n3'] } = {}) {
  const api = await recordsApi(version);
  const factsOf = (id: string) => {
    const hostAccess = { allow: allowing.includes(id) ? ALLOW : [], paths: [] };
    return nodeFacts(nodeId(id), {
      runtimes: ['docker'],
      resources: { ...nodeFacts(nodeId(id)).resources, hostAccess },
    });
  };
  const facts = new Map(['n1', 'n2', 'n3'].map((id) => [id, factsOf(id)]));
  Object.assign(api.ctx.driver.peer, { facts: () => facts, members: () => new Map() });
  Object.assign(api.ctx.views, { originOf: () => 'n2' });
  const documentsOf = (text: string) => translateProject(load(text)).tasks.map(({ document }) => document);
  async function up(text: string, options: object = {}, stack = 'shop') {
    const result = await api.call('PUT', `/stacks/${stack}`, { tasks: documentsOf(text), ...options });
    expect(result).toHaveProperty('steps');
    return result as { changed: boolean; warnings: string[] };
  }
  const runOn = (name: string, node: string) => api.run(assign(api.task(name).id, 0, 1, node));
  return { ...api, up, runOn, web: () => api.task('shop-web').spec };
}

describe('a service that uses its machine', () => {
  it.each([
    ['host.docker.internal leads to that machine', HOST_GATEWAY],
    ['db leads to that machine', 'extra_hosts: ["db:172.17.0.1"]'],
    ["it controls that machine's Docker", SOCKET],
    ["it may use that machine's devices", 'privileged: true'],
    ["it may use that machine's devices", 'privileged: true', 'devices: [/dev/fuse]'],
    ["it may use that machine's devices", 'privileged: true', 'devices: [/dev/net/tun, /dev/bus/usb]'],
    ["it may use that machine's devices", 'devices: [/dev/bus/usb]'],
    ["it may use that machine's devices", "volumes: ['/dev:/dev']"],
  ])('stays where it was deployed, because %s: %s', async (reason, ...lines) => {
    const { up, task, web: deployed } = await cluster();
    const notice = expect.stringContaining(`web stays on n2 and does not fail over, because ${reason}`);
    expect((await up(web(...lines), { dryRun: true })).warnings).toContainEqual(notice);
    expect((await up(web(...lines))).warnings).toContainEqual(notice);
    expect(deployed()).toMatchObject({ constraints: ['node.name==n2'], onNodeLoss: 'wait' });
    expect(whyBoundToMachine(task('shop-web'))).toContain(reason);
    expect(await up(web(...lines))).toMatchObject({ changed: false, warnings: expect.not.arrayContaining([notice]) });
  });

  it.each([
    ['devices: [/dev/net/tun]'],
    ['devices: [/dev/net/tun]', 'privileged: true'],
    ['devices: [/dev/ttyUSB0]', 'privileged: true'],
    ['extra_hosts: ["nas:192.168.1.9"]'],
    [SOCKET, 'x-task-org: {socketView: true}'],
    [HOST_GATEWAY, 'x-task-org: {onNodeLoss: reschedule}'],
    [HOST_GATEWAY, 'deploy: {mode: global}'],
    ['privileged: true', 'deploy: {placement: {constraints: [node.labels.radio==1]}}'],
  ])('is placed as its file says: %s %s', async (...lines) => {
    const { up, web: deployed } = await cluster();
    await up(web(...lines));
    expect([deployed().constraints.includes('node.name==n2'), deployed().onNodeLoss]).toEqual([false, 'reschedule']);
  });

  it('stays where it runs if it is deployed already, and is released by onNodeLoss', async () => {
    const { up, runOn, web: deployed } = await cluster();
    const movable = web(HOST_GATEWAY, 'x-task-org: {onNodeLoss: reschedule}');
    await up(movable);
    runOn('shop-web', 'n3');
    await up(web(HOST_GATEWAY));
    expect(deployed().constraints).toEqual(['node.name==n3']);
    await up(movable);
    expect(deployed()).toMatchObject({ constraints: [], onNodeLoss: 'reschedule' });
  });

  it('goes to a machine that allows it, if the first does not', async () => {
    const { up, web: deployed } = await cluster({ allowing: ['n3'] });
    await up(web('privileged: true'));
    expect(deployed().constraints).toEqual(['node.name==n3']);
  });

  const services = {
    app: { image: 'a', volumes: ['data:/data'] },
    radio: { image: 'a', volumes: ['data:/data'], privileged: true, platform: 'linux/amd64' },
  };
  const withGroup = JSON.stringify({ services, volumes: { data: {} } });

  it('keeps its group there, which it could not follow', async () => {
    const { up, task } = await cluster();
    await up(withGroup);
    expect(task(task('shop-radio').spec.group ?? '').spec.onNodeLoss).toBe('wait');
  });

  it("is in adopt's plan, and the next up changes nothing", async () => {
    const { up, call } = await cluster();
    const { draft, request } = withTiesTo('n3', { draft: translateProject(load(withGroup)) } as never);
    expect(waitingServices(draft.tasks.map(({ spec }) => spec))).toEqual([
      { service: 'app', reason: 'it runs with radio' },
      { service: 'radio', reason: "it runs only on n3, because it may use that machine's devices" },
    ]);
    expect(await call('PUT', '/stacks/shop', request)).toMatchObject({ changed: true });
    expect(await up(withGroup)).toMatchObject({ changed: false });
  });
});

describe('a loopback port', () => {
  const ORDINARY = { host: 8080, container: 80, protocol: 'tcp', hostIp: '127.0.0.1' };

  it('stays open for its clients when the service moves', async () => {
    const { up, web: deployed } = await cluster();
    await up(web(LOOPBACK));
    expect(deployed().ports).toEqual([{ ...ORDINARY, everyMachine: true, limited: true }]);
    expect(parseTaskDocument(documentOf(deployed()))).toMatchObject({ spec: { ports: deployed().ports } });
    expect(await up(web(LOOPBACK))).toMatchObject({ changed: false });
    await up(web(LOOPBACK, 'x-task-org: {loopbackOnEveryMachine: true}'));
    expect(deployed().ports).toEqual([{ ...ORDINARY, everyMachine: true }]);
  });

  it.each([
    [15, 'x-task-org: {loopbackOnEveryMachine: false}'],
    [15, 'deploy: {mode: global}'],
    [15, HOST_GATEWAY],
    [14, 'restart: always'],
  ])('answers only where the service runs at version %i with %s', async (version, line) => {
    const { up, web: deployed } = await cluster({ version });
    await up(web(LOOPBACK, line));
    expect(deployed().ports).toEqual([ORDINARY]);
  });

  it('is left as it is if two deployed stacks have it', async () => {
    const { up, run } = await cluster({ version: 14 });
    await up(web(LOOPBACK));
    await up(`name: blog\n${web(LOOPBACK)}`, {}, 'blog');
    run({ type: 'setting.set', key: 'cluster.version', value: '15' });
    expect(await up(web(LOOPBACK))).toMatchObject({ changed: false });
  });
});
