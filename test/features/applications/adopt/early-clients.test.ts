import type Docker from 'dockerode';
import { describe, expect, it } from 'vitest';
import { adoptions } from '#core/state/adoptions.ts';
import { refusesClients } from '#core/state/closed-stacks.ts';
import { whyClientsMayHaveWritten } from '#features/applications/adopt/core/early-clients.ts';
import { wasExposed } from '#features/applications/adopt/eject/docker-project.ts';
import { holdersVersion } from '#features/applications/compose/core.ts';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import { serviceDirectory } from '#features/network/service-network/core/directory.ts';
import type { ReplicaFact } from '#model/facts.ts';
import { nodeId } from '#model/ids.ts';
import { load } from '#test/features/applications/compose/project.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';

describe('a failed adoption', () => {
  const DB = 'db: {image: pg, volumes: ["/data"]}';
  async function starting(services: string) {
    const api = await recordsApi(15);
    const tasks = translateProject(load(`services: {${services}}`)).tasks.map(({ document }) => document);
    const deployment = { tasks, hasAdoptionChoices: true };
    const choices = { replication: true, binds: [], volumes: [] };
    await api.call('PUT', '/stacks/shop/adoption', { attempt: 'a', choices, deployment });
    const adoption = { step: 'start', attempt: 'a', basis: holdersVersion(api.state, 'shop') };
    expect(await api.call('PUT', '/stacks/shop', { ...deployment, adoption })).toMatchObject({ changed: true });
    return api;
  }

  it.each([
    [`${DB}, web: {image: web, network_mode: host}`, 'adopted'],
    [`${DB}, web: {image: cloudflare/cloudflared}`, 'adopted'],
    [`${DB}, web: {image: web, ports: ["80:80", "10.0.0.1:81:81"]}`, 'failed'],
    ['web: {image: web, network_mode: host}', 'failed'],
  ])('of %s ends as %s', async (services, phase) => {
    const { run, state, task } = await starting(services);
    expect(refusesClients(state, task('shop-web').spec)).toBe(true);
    run({ type: 'feature', name: 'operation.cancel', body: { id: 'adopt:shop' } });
    expect(adoptions.get(state, 'shop')?.phase).toBe(phase);
    expect(task('shop-web').desired).toBe(phase === 'adopted' ? 'running' : 'stopped');
    // Its containers may still run.
    const directory = serviceDirectory({ state, self: nodeId('n1'), facts: new Map(), members: new Map() });
    expect(directory.find(({ id }) => id === task('shop-web').id)?.isClosed).toBe(phase === 'failed' || undefined);
  });

  it('goes back if the service that clients could reach has never started', async () => {
    const { state, task } = await starting(`${DB}, web: {image: web, network_mode: host}`);
    const { id: taskId, specVersion } = task('shop-web');
    const why = (fields: Partial<ReplicaFact>) =>
      whyClientsMayHaveWritten(state, 'shop', [
        { taskId, specVersion, state: 'preparing', startedAt: null, restarts: 0, ...fields } as ReplicaFact,
      ]);
    expect(why({})).toBeUndefined();
    expect(why({ state: 'starting', cause: { kind: 'dependency', task: 'shop-db', isBlocked: true } })).toBeUndefined();
    expect(why({ restarts: 1 })).toBe("clients may have written to web through its machine's network");
    expect(why({ state: 'starting' })).toBeDefined();
  });
});

describe('after a failed eject, clients may have reached a container', () => {
  const NetworkSettings = { Networks: { shop_default: {} } };
  const own = { Id: 'own', State: { StartedAt: '2026-01-01T00:00:00Z' }, Config: { Image: 'web' }, HostConfig: {} };
  const other = { Id: 'other', Names: ['/other'], Labels: {}, State: 'running' };
  it.each<[string, object, object, boolean]>([
    ['that is a tunnel', { Config: { Image: 'cloudflare/cloudflared:2025' } }, {}, true],
    ["on a network that another project's container has joined", {}, { NetworkSettings }, true],
    ["in another project's network namespace", { HostConfig: { NetworkMode: 'container:other' } }, {}, true],
    ['whose network namespace another uses', {}, { HostConfig: { NetworkMode: 'container:own' } }, true],
    ['but not one that only its project reaches', {}, {}, false],
  ])('%s', (_, ours, theirs, expected) => {
    const container = { ...own, NetworkSettings, ...ours } as unknown as Docker.ContainerInspectInfo;
    const all = [{ ...other, ...theirs }] as unknown as Docker.ContainerInfo[];
    expect(wasExposed('shop', container, { arePortsClosed: true, lan: [], all })).toBe(expected);
  });
});
