import { expect, it, onTestFinished, vi } from 'vitest';
import { statusOf } from '#cli/commands/status.ts';
import { fleetOf, placeOnCluster } from '#core/master/place-on-cluster.ts';
import { claimDelayMs } from '#core/master/pair.ts';
import { whatIf } from '#core/master/what-if.ts';
import { compareRanks, startRanks } from '#core/starts/start-order.ts';
import { hostPins } from '#core/state/host-pins.ts';
import { effectivePriority } from '#core/state/preemption.ts';
import { soleImages } from '#core/state/sole-images.ts';
import { trashContents } from '#core/state/trash.ts';
import { takeDown } from '#features/applications/compose/service.ts';
import { joinProblem } from '#features/applications/compose/service/joined-container.ts';
import { viewStack } from '#features/applications/compose/service/views.ts';
import { listContainers } from '#features/applications/docker-socket/core/containers.ts';
import { shareFault } from '#features/applications/host-access/share-problems.ts';
import { viewUpdates } from '#features/applications/images/core/updates.ts';
import { imagesOnlyHere } from '#features/applications/images/service/image-replication.ts';
import { SECRET_TABLES } from '#features/applications/secrets/model.ts';
import { yieldController } from '#features/applications/test-stacks/core/yield.ts';
import { isMeasurable, reportCapacity } from '#features/cluster/capacity/core/report.ts';
import { obstacles } from '#features/cluster/join-codes/leave.ts';
import { partsOf } from '#features/cluster/peer-upgrades/trial-parts.ts';
import { notRunning, rebootCost } from '#features/cluster/reboots/core/readiness.ts';
import { viewExport } from '#features/data/export/view.ts';
import { addWebhook } from '#features/monitoring/alerts/core.ts';
import { Outbox } from '#features/monitoring/alerts/outbox.ts';
import { createAlertService } from '#features/monitoring/alerts/service.ts';
import { expiredRuns } from '#features/monitoring/logs/model.ts';
import { OutageTracker } from '#features/monitoring/outages/core/tracker.ts';
import { Sampler } from '#features/monitoring/telemetry/sampler.ts';
import { whatIfSite } from '#features/monitoring/what-if/core/site.ts';
import type { ReplicaFact } from '#model/facts.ts';
import { pinnedReference } from '#model/image-pin.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { allSlotData } from '#services/api/views-data.ts';
import { look, viewTask } from '#services/api/views.ts';
import { nodeFacts } from '#test/core/master/harness.ts';
import { added } from '#test/features/monitoring/alerts/sender.ts';
import { runInfo, temporaryDirectory } from '#test/features/monitoring/logs/bed.ts';
import { taskSpec } from '#test/model/fixtures.ts';
import { TEST_STACK, type TestStackSite, testStackSite, META, N1, N2, PIN } from './site.ts';

const GIB = 2 ** 30;
const WITH_DATA = { volumes: [{ name: `${TEST_STACK}_data`, path: '/data', readOnly: false }], memoryBytes: GIB };
const BIND = { source: '/srv/photos', target: '/photos', readOnly: true };
const CRASHING = { state: 'backoff', error: 'exit code 1' } as const;

const viewOf = ({ peer, web }: TestStackSite) => viewTask(look(peer, new Map()), web);
const exportOf = ({ ctx }: TestStackSite) => viewExport(ctx, {}, { images: [], seeds: [], dataOwners: [] });

function status(site: TestStackSite) {
  const cluster = { quorum: { ok: true }, conflicts: [], unaccounted: [] };
  return statusOf(cluster as never, [], { items: [viewOf(site)] } as never);
}

function capacity({ view }: TestStackSite) {
  const report = reportCapacity(view);
  for (let step = report.next(); ; step = report.next()) if (step.done) return step.value;
}

/** The alerts of one round of the webhook service. */
async function alerts({ ctx, run }: TestStackSite) {
  vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] });
  const { promise, resolve } = Promise.withResolvers<unknown>();
  const update = vi.spyOn(Outbox.prototype, 'update').mockImplementation(async (all) => resolve(all));
  run(addWebhook.create(META, added({ url: 'http://127.0.0.1:1/' })));
  const api = { ...ctx, data: { looks: async () => new Map() }, log: { warn: resolve } };
  const service = createAlertService(api as never, async () => ({ shortfalls: [] }) as never);
  onTestFinished(() => service.stop?.());
  await service.start?.(api as never);
  vi.advanceTimersToNextTimer();
  vi.useRealTimers();
  return await promise.finally(() => update.mockRestore());
}

async function telemetry({ ctx }: TestStackSite) {
  const runtime = () => ({ stats: async () => ({ memoryBytes: 1, cpuCores: 0 }) });
  const samples = await new Sampler({ ...ctx, dataDir: temporaryDirectory(), runtime } as never).sample();
  return samples.filter(({ table }) => table === 'proc_info');
}

function outages({ peer, web }: TestStackSite) {
  const tracker = new OutageTracker(peer);
  tracker.memberDied({ id: N2, accusers: [N1] }, 1);
  return tracker.of({ taskId: web.id, slot: 0 }) ?? [];
}

function pathProblems({ view, web }: TestStackSite) {
  const hostAccess = { allow: ['/srv'], paths: [] };
  const facts = new Map([
    [N2, nodeFacts(N2, { ...view.facts.get(N2), resources: { ...nodeFacts(N2).resources, hostAccess } })],
  ]);
  const request = { taskId: web.id, slot: 0, spec: web.spec, avoid: new Map() };
  const scope = { fleet: fleetOf(view.state, () => false), isReachable: () => true };
  return [...placeOnCluster({ ...view, facts }, [request], scope).values()].filter(({ ok }) => !ok);
}

function listedContainers({ view, web }: TestStackSite) {
  const readers = [{ socket: 'a.sock', taskId: 'proxy', networks: ['default'] }];
  const metadata = new Map([[`${web.id}/1`, { labels: { 'traefik.enable': 'true' }, exposed: [] }]]);
  return listContainers({ ...view, readers, metadata, previous: undefined } as never).containers;
}

function exportedRecords(site: TestStackSite) {
  const secret = { name: 'old', stack: TEST_STACK, sealed: new Uint8Array(1), createdAt: 0 };
  site.state.tables.set(SECRET_TABLES.secret.prefix, new Map([['old', secret]]));
  return exportOf(site).records;
}

type Case = [what: string, find: (site: TestStackSite) => unknown, spec?: object, replica?: Partial<ReplicaFact>];

/** Each finds nothing for a test stack, and something for an ordinary stack with the same spec. */
const CASES: Case[] = [
  ['an alert', alerts, {}, CRASHING],
  ['a problem in status', (site) => status(site).problems, {}, CRASHING],
  ["status's counts", (site) => Object.keys(status(site).tasks)],
  ['unprotected data', (site) => viewOf(site).unprotected, WITH_DATA],
  ['the list of volumes', ({ peer }) => allSlotData(peer), WITH_DATA],
  ['an outage', outages],
  ['telemetry', telemetry],
  ['a loss in what-if', ({ view }) => whatIf(view, N2).losses],
  ['a loss of the site', ({ state }) => whatIfSite(state, 0).items],
  ['the needs of machines', (site) => capacity(site).machines.filter(({ needed }) => needed.memoryBytes), WITH_DATA],
  ['an unknown need', (site) => capacity(site).unknown.filter((name) => name.startsWith(TEST_STACK))],
  ['a measurement', ({ web }) => [web.spec].filter(isMeasurable)],
  ["the tie-breaker's choice", ({ state }) => claimDelayMs(state, N1, N2) || []],
  ['a wait of a reboot', ({ view }) => Object.values(rebootCost(view as never, N1)).flat(), {}, { state: 'starting' }],
  ['a task that is missing after a reboot', ({ view }) => notRunning(view), {}, CRASHING],
  ['a trial of a release', (site) => [...partsOf({ id: N2, runtimes: [] } as never, [viewOf(site)]).keys()].slice(3)],
  [
    'an obstacle to leaving',
    ({ ctx, peer }) => obstacles({ driver: { ...ctx.driver, peer: { ...peer, self: N2 } } } as never),
  ],
  ["an export's tasks", (site) => exportOf(site).tasks],
  ["an export's records", exportedRecords],
  [
    'the trash',
    ({ ctx, state }) => takeDown(ctx, TEST_STACK, true).then(() => trashContents(state)),
    {},
    { state: 'finished' },
  ],
  ['outdated', ({ state }) => viewUpdates(state)],
  [
    'image replication',
    ({ peer, view }) => imagesOnlyHere({ ...peer, self: N2, facts: () => new Map([...view.facts].slice(1, 2)) }),
  ],
  [
    'an image at risk',
    ({ web }) => soleImages([web], [nodeFacts(N2, { images: [pinnedReference('shop:1', PIN)] })]),
    { imagePins: [PIN] },
  ],
  ['a pin to a host path', ({ state }) => [...hostPins.all(state)], { binds: [{ ...BIND, pinned: true }] }],
  ['a wait for a host path', pathProblems, { binds: [BIND] }],
  [
    'a fault of a share',
    ({ web }) =>
      [shareFault([web.spec], [{ path: BIND.source, problem: 'it hangs' }])].filter((one) => one !== 'healthy'),
    { binds: [BIND] },
  ],
  ["a proxy's view of the engine", listedContainers],
  [
    'a container that another stack may join',
    ({ state }) => (joinProblem(state, taskSpec({ runsWith: 'web', namespaces: { network: 'web' } })) ? [] : ['web']),
  ],
];

it.each(CASES)('a test stack does not count for %s', async (_, find, spec = {}, replica = {}) => {
  const found = await find(await testStackSite(false, spec as Partial<TaskSpec>, replica));
  expect(found).toBeDefined();
  expect(found).not.toEqual([]);
  expect(await find(await testStackSite(true, spec as Partial<TaskSpec>, replica))).toEqual([]);
});

it('the lists of tasks and stacks say what it is a test stack of', async () => {
  const site = await testStackSite(true);
  expect(viewOf(site).copyOf).toBe('shop');
  expect(viewStack(look(site.peer, new Map()), TEST_STACK, [site.web]).copyOf).toBe('shop');
});

it('is placed after the lowest job, and starts after a younger stack of the lowest priority', async () => {
  const { state, web, deploy, task } = await testStackSite(true);
  deploy('late', { priority: -1000 });
  expect(effectivePriority(state, web)).toBeLessThan(-1000 - 2001);
  const rankOf = startRanks(state);
  expect(compareRanks(rankOf(task('late-web')), rankOf(web))).toBeLessThan(0);
});

it.each([
  ['n2', 7, [{ name: 'stack-copy.end', body: { name: TEST_STACK, reason: 'blog-web needs the memory of n2' } }]],
  ['n2', 5, []],
  ['n3', 7, []],
])(
  'a test stack of 2 GiB on n2 with 8 GiB ends only if a task on %s with %i GiB needs its room',
  async (node, gib, commands) => {
    const { view, deploy, place } = await testStackSite(true, { memoryBytes: 2 * GIB });
    const decide = () => yieldController.create()(view as never, 0 as never).commands ?? [];
    deploy('blog', { memoryBytes: gib * GIB });
    expect(decide()).toEqual([]);
    place('blog', node);
    expect(decide()).toMatchObject(commands);
  },
);

it("a test stack's logs are kept while its task exists, and no longer", () => {
  const runs = [runInfo('a', 1), runInfo('a', 2, { isTemporary: true })].map((info) => ({
    info,
    sizeBytes: 1,
    isOpen: false,
  }));
  expect(expiredRuns(runs, () => true, 0)).toEqual([]);
  expect(expiredRuns(runs, () => false, 0)).toEqual([runs[1]]);
});
