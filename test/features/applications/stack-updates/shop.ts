import { expect } from 'vitest';
import type { ControllerContext } from '#core/peer/controllers.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { backupCore } from '#features/data/backup/core.ts';
import { composeCore } from '#features/applications/compose/core.ts';
import { upstreamsOf } from '#features/network/https-domains/core.ts';
import { serviceDirectory } from '#features/network/service-network/core.ts';
import { rollingUpdatesCore } from '#features/applications/rolling-updates/core.ts';
import { targetOf } from '#features/applications/stack-updates/core/commands.ts';
import { stackVersion } from '#features/applications/stack-updates/core/plan.ts';
import { stackUpdatesCore } from '#features/applications/stack-updates/core.ts';
import { activeUpdates, endedUpdates, stackUpdates } from '#features/applications/stack-updates/model.ts';
import { updateAlerts } from '#features/monitoring/alerts/update-alerts.ts';
import { dataSetOf } from '#model/backups.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, monoMs, nodeId, wallMs } from '#model/ids.ts';
import { assign, commit, init, POLICY, START, submit, taken } from '#test/core/state/fixtures.ts';

export const TIMING = { monitorMs: 10_000, waitTimeoutMs: 60_000 };
type Versions = Record<string, number>;
export type Shop = ReturnType<typeof shop>;

const some = <T>(value: T | undefined): T => value ?? expect.unreachable('nothing there');
export const fingerprint = (version: number) => String(version).repeat(32);
export const pin = (version: number) => ({
  ...{ platform: 'linux/amd64', id: `sha256:${version}`, fingerprint: fingerprint(version), builtAt: version },
  ...{ repoDigest: `app@sha256:${version}`, source: 'n1', newestSeenAt: version },
});
export const PORT = { host: 8080, container: 80, protocol: 'tcp', mode: 'ingress' };
export const DB = { backup: POLICY, volumes: [{ name: 'shop_rows', path: '/rows', readOnly: false }] };
export const APP = { ports: [PORT], dependsOn: [{ task: 'db' }] };

/** The stack `shop` on n1, whose machine reports what the test says. `backsUpNewData`: the backup that clients wait for takes no time. */
export function shop(
  services: Record<string, object> = { db: DB, app: APP },
  version = 14,
  { backsUpNewData = true } = {},
) {
  const state = createState(createCatalog([backupCore, composeCore, rollingUpdatesCore, stackUpdatesCore]));
  const names = Object.keys(services);
  const facts = new Map();
  let [now, backups] = [0, 0];
  const run = (draft: object) =>
    apply(state, logIndex(state.applied + 1), { ...draft, by: 'n1', at: START + now } as Command).result;
  const must = (draft: object) => expect(run(draft)).toEqual({ ok: true });
  const send = (name: string, body: object) =>
    run({ type: 'feature', name: `stack-update.${name}`, body: { stack: 'shop', ...body } });
  const active = () => activeUpdates.get(state, 'shop');
  const latest = () => some(active() ?? endedUpdates(state, 'shop').at(-1));
  const step = (one: object) => send('advance', { ...targetOf('shop', some(active())), step: one });
  const task = (name: string) => some(taskNamed(state, name));
  const slot = (name: string) => some(task(name).slots[0]);
  const pinOf = (name: string) => some(task(name).spec.imagePins?.[0]);
  const g = (name: string) => slot(name).generation.g;
  const report = (name: string, fields = {}) => {
    const { specVersion } = task(name);
    const running = {
      state: 'running',
      health: 'healthy',
      startedAt: START,
      restarts: 0,
      error: '',
      handle: '',
      ports: [],
    };
    facts.set(name, {
      taskId: name,
      slot: 0,
      generation: slot(name).generation,
      specVersion,
      address: '10.0.0.9',
      ...running,
      ...fields,
    });
  };
  const place = (name: string) =>
    slot(name).state.kind === 'pending' && must(assign(task(name).id, 0, g(name) + 1, 'n1'));
  const backUp = () => must(commit('db', 0, taken(++backups, g('db'), backups, { at: wallMs(START + now) })));
  const view = () => ({
    state,
    facts: new Map([['n1', { copies: [...facts.values()] }]]),
    self: nodeId('n1'),
    wall: START + now,
  });
  const newMaster = () =>
    [stackUpdatesCore, rollingUpdatesCore].flatMap(({ controllers = [] }) => controllers).map((one) => one.create());
  let controllers = newMaster();
  const decideAll = () => {
    for (const decide of controllers)
      for (const command of decide({ ...view(), isAlive: () => true } as unknown as ControllerContext, monoMs(now))
        .commands ?? [])
        run(command);
  };
  const wait = (seconds: number) => {
    for (let i = 0; i < seconds; i++, now += 1000) {
      decideAll();
      if (!backsUpNewData || active()?.applied?.newBackup !== 'due') continue;
      step({ action: 'back-up', newBackup: 'taken' });
      decideAll();
    }
  };
  /** As `replaceData` does. */
  function whileStopped(one: object) {
    if (services.db) backUp();
    const replace = (name: string, body = {}) =>
      must({ type: 'feature', name: `replacement.${name}`, body: { id: 'r', ...body } });
    replace('begin', { what: 'update', kind: 'update', tasks: names, keepStopped: [] });
    replace('stop', { tasks: names });
    expect(step(one)).toEqual({ ok: true });
    replace('end');
    facts.clear();
    for (const name of names) place(name);
  }
  const applyStep = (versions: Versions, isRolling = false) => {
    const ended = names.filter((name) => slot(name).state.kind === 'finished');
    const images = Object.entries(versions).map(([name, version]) => ({ task: name, pins: [pin(version)] }));
    return {
      action: 'apply',
      basis: stackVersion(state, 'shop'),
      images,
      isRolling,
      tasks: names,
      healthy: names,
      ended,
    };
  };
  function update(versions: Versions = { app: 2 }) {
    if (active() === undefined) expect(send('begin', { request: TIMING })).toEqual({ ok: true });
    whileStopped(applyStep(versions));
  }
  function finishRollback(afterSeconds = 0) {
    whileStopped({ action: 'revert' });
    wait(afterSeconds);
    for (const name of names) report(name);
    wait(1);
  }
  must({ ...init, cluster: { ...(init as { cluster: object }).cluster, version } });
  for (const [name, spec] of Object.entries(services)) {
    const networks = [{ name: 'shop_default', aliases: [] }];
    must(
      submit(name, {
        runtime: 'docker',
        image: name,
        stack: 'shop',
        service: name,
        imagePins: [pin(1)],
        networks,
        ...spec,
      }),
    );
    place(name);
    report(name);
  }
  return {
    view,
    ...{ state, run, must, send, step, task, slot, pinOf, g, report },
    ...{ place, backUp, wait, update, finishRollback, latest, applyStep },
    reports: () => ({ ...view(), isAlive: () => true }) as never,
    changeMaster: () => (controllers = newMaster()),
    advanceClock: (ms: number) => (now += ms),
    versions: () => names.map((name) => pinOf(name).builtAt),
    data: () => some(state.dataSets.get(dataSetOf('db', 0))),
    failed: () => stackUpdates.get(state, 'shop')?.failed.flat() ?? [],
    alerts: () => updateAlerts(state, 0, START + now).map(({ type }) => type),
    reach: () => {
      const app = some(serviceDirectory({ ...view(), members: new Map() } as never).find(({ id }) => id === 'app'));
      return { ports: app.spec.ports.length, domains: upstreamsOf(app).length, neighbours: app.targets.length };
    },
  };
}
