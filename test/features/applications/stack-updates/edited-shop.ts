import { expect } from 'vitest';
import type { ControllerContext } from '#core/peer/controllers.ts';
import { checkStatePair, createCatalog } from '#core/state/catalog.ts';
import { isClosedToClients } from '#core/state/closed-stacks.ts';
import { createState, dumpState, restoreState } from '#core/state/snapshot.ts';
import { applyEntry } from '#core/state/state.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { type DeployBody, reservedFiles, revisionsOf } from '#features/applications/compose/core.ts';
import { revisionOf, rollingUpdatesCore } from '#features/applications/rolling-updates/core.ts';
import { targetOf } from '#features/applications/stack-updates/core/commands.ts';
import { editedTasks } from '#features/applications/stack-updates/core/edits.ts';
import { needsPolicy } from '#features/applications/stack-updates/core/lent-policies.ts';
import { writesData } from '#features/applications/rolling-updates/core.ts';
import { servicesOf, stackVersion } from '#features/applications/stack-updates/core/plan.ts';
import { stackUpdatesCore } from '#features/applications/stack-updates/core.ts';
import { activeUpdates, earlierSpecs, editedSpecs, endedUpdates } from '#features/applications/stack-updates/model.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import { dataSetOf, newestBackup } from '#model/backups.ts';
import { decodeCbor, encodeCbor } from '#model/cbor.ts';
import { encodeCommand } from '#model/command-codec.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, monoMs, wallMs } from '#model/ids.ts';
import { assign, close, commit, init, release, START, taken } from '#test/core/state/fixtures.ts';
import { taskSpec } from '#test/model/fixtures.ts';
import { APP, DB, pin, TIMING } from './shop.ts';

export type Services = Record<string, object>;
export type EditedShop = ReturnType<typeof editedShop>;

export const OK = { ok: true };
export const SERVICES: Services = { db: DB, app: APP };
/** A container with this variable keeps exiting. */
export const BROKEN = { env: { BROKEN: '1' } };
export const withApp = (fields: object): Services => ({ db: DB, app: { ...APP, ...fields } });
export const some = <T>(value: T | undefined): T => value ?? expect.unreachable('nothing there');
export const filesId = (number: number) => String(number).padStart(32, '0');

const CATALOG = createCatalog(FEATURE_CORES);
const REPLACEMENT = 'a'.repeat(32);
const HEALTHY = { state: 'running', health: 'healthy', startedAt: START, restarts: 0, error: '', ports: [] };
const CRASHING = { state: 'backoff', health: 'starting', restarts: 5, exitCode: 1 };

const specOf = (stack: string, name: string, fields: object) =>
  taskSpec({
    ...{ name, runtime: 'docker', image: `${name}:1`, stack, service: name },
    ...{ networks: [{ name: `${stack}_default`, aliases: [] }], ...fields },
  });
/** The tag of an image is the number of its pin. */
const pinsOf = ({ image }: { image: string }) => [pin(Number(image.split(':')[1]))];

/**
 * The stack `shop` on n1, with all features and by default at records version 13. Each command passes through the log's codec, and each
 * record that it stores has to survive a snapshot.
 */
export function editedShop(services: Services = SERVICES, version = 13) {
  const state = createState(CATALOG);
  const facts = new Map<string, object>();
  const sick = new Set<string>();
  const silent = new Set<string>();
  const machine = { isAlive: true };
  let [now, backups, deployments] = [0, 0, 0];
  function run(draft: object) {
    const command = { by: 'n1', ...draft, at: START + now } as Command;
    const { result, puts } = applyEntry(state, logIndex(state.applied + 1), encodeCommand(command));
    for (const { key, value } of puts)
      if (value !== null) expect(checkStatePair(key, value, CATALOG)).toMatchObject(OK);
    return result;
  }
  const must = (draft: object) => expect(run(draft)).toEqual(OK);
  const send = (name: string, body: object) => run({ type: 'feature', name, body });
  const accept = (name: string, body: object) => expect(send(name, body)).toEqual(OK);
  const active = () => activeUpdates.get(state, 'shop');
  const latest = () => some(active() ?? endedUpdates(state, 'shop').at(-1));
  const step = (one: object) => send('stack-update.advance', { ...targetOf('shop', some(active())), step: one });
  const task = (name: string) => some(taskNamed(state, name));
  const tasks = () => servicesOf(state, 'shop');
  const running = () => tasks().filter(({ desired }) => desired === 'running');
  const g = (name: string) => some(task(name).slots[0]).generation.g;
  const data = (name = 'db') => state.dataSets.get(dataSetOf(name, 0));
  const newest = (name = 'db') => newestBackup(data(name))?.root;

  /** Stages the files of a revision, and returns the deployment of exactly these services. */
  function deployment(wanted: Services, stack = 'shop'): DeployBody {
    const files = { id: filesId(++deployments), parts: 1 };
    accept('stack.stage-files', { id: files.id, part: 0, data: new Uint8Array([deployments]) });
    return {
      ...{ name: stack, id: `d${deployments}`, source: `source ${deployments}`, parts: 0, recreate: false },
      specs: Object.entries(wanted).map(([name, fields]) => specOf(stack, name, fields)),
      remove: servicesOf(state, stack).flatMap(({ spec }) => (spec.name in wanted ? [] : spec.name)),
      revision: { by: 'test', origin: 'cli', files },
    };
  }
  /** Places and reports what should run. A replica that a rollout holds keeps its last report. */
  function runMachine() {
    for (const { spec } of running()) {
      const { id, rollout } = task(spec.name);
      if (task(spec.name).slots[0]?.state.kind === 'pending') must(assign(id, 0, g(spec.name) + 1, 'n1'));
      if (rollout) send('rollout.fetched', { taskId: id, revision: revisionOf(task(spec.name)), error: '' });
      if (rollout?.held.length) continue;
      const { specVersion, slots } = task(spec.name);
      const health = (spec.env.BROKEN || sick.has(spec.name)) && CRASHING;
      facts.set(id, { taskId: id, slot: 0, generation: slots[0]?.generation, specVersion, ...HEALTHY, ...health });
      if (silent.has(spec.name)) facts.delete(id);
    }
  }
  function backUp() {
    for (const { id, spec } of running().filter(({ spec }) => spec.backup)) {
      const fields = { at: wallMs(START + now), parent: newest(spec.name) ?? null };
      backups++;
      must(commit(id, 0, taken(backups, g(spec.name), backups, fields), spec.name));
    }
  }
  /** As `replaceData` does. */
  function whileStopped(work: () => void) {
    backUp();
    const ids = running().map(({ id }) => id);
    accept('replacement.begin', { id: REPLACEMENT, what: 'update', kind: 'update', tasks: ids, keepStopped: [] });
    accept('replacement.stop', { id: REPLACEMENT, tasks: ids });
    work();
    accept('replacement.end', { id: REPLACEMENT });
    facts.clear();
  }
  /** What the master's service does in the state `preparing`. */
  function apply() {
    const edited = editedTasks(state, 'shop');
    const names = running().map(({ spec }) => spec.name);
    const one = {
      ...{ action: 'apply', basis: stackVersion(state, 'shop'), tasks: names, healthy: names, ended: [] },
      images: edited.map(({ spec }) => ({ task: spec.name, pins: pinsOf(spec) })),
      isRolling: tasks().length === 0 || ![...tasks(), ...edited].some(writesData),
    };
    if (one.isRolling) return expect(step(one)).toEqual(OK);
    if (running().some((it) => needsPolicy(state, it))) expect(step({ action: 'lend' })).toEqual(OK);
    whileStopped(() => expect(step(one)).toEqual(OK));
  }
  /** What it does in the state `reverting`. `check` sees the records right after the entry. */
  function revert(check = () => {}) {
    const work = () => {
      expect(step({ action: 'revert' })).toEqual(OK);
      check();
    };
    if (latest().applied?.isRolling) work();
    else whileStopped(work);
  }
  const controllers = [stackUpdatesCore, rollingUpdatesCore]
    .flatMap((one) => one.controllers ?? [])
    .map((one) => one.create());
  function tick() {
    runMachine();
    const reports = new Map([['n1', { copies: [...facts.values()] }]]);
    const view = { state, facts: reports, self: 'n1', wall: START + now, isAlive: () => machine.isAlive };
    for (const decide of controllers)
      for (const command of decide(view as unknown as ControllerContext, monoMs(now)).commands ?? []) run(command);
    now += 1000;
  }
  /** Lets the master and the machine work until the update is in this state, or has ended. Returns its state. */
  function until(wanted?: string) {
    for (let i = 0; active() && latest().state !== wanted; i++) {
      expect(i, `the update stays in the state ${latest().state}`).toBeLessThan(200);
      const { state: present, applied } = latest();
      if (present === 'preparing') apply();
      else if (present === 'reverting') revert();
      else if (present === 'starting' && applied?.newBackup === 'due') {
        backUp();
        step({ action: 'back-up', newBackup: 'taken' });
      } else tick();
    }
    return latest().state;
  }
  /** As `up` does. */
  function up(wanted: Services, stack = 'shop') {
    const body = deployment(wanted, stack);
    accept('stack.deploy', { ...body, specs: body.specs.map((spec) => ({ ...spec, imagePins: pinsOf(spec) })) });
    runMachine();
  }
  must({ ...init, cluster: { ...(init as { cluster: object }).cluster, version } });
  if (Object.keys(services).length > 0) up(services);
  return {
    ...{ state, run, must, send, accept, step, task, active, latest, data, newest, sick, machine },
    ...{ deployment, up, backUp, revert, tick, until },
    now: () => START + now,
    reports: () => ({ facts: new Map([['n1', { copies: [...facts.values()] }]]), isAlive: () => true }),
    loseReportsOf: (name: string) => silent.add(name),
    advanceClock: (ms: number) => (now += ms),
    edit: (wanted: Services) => send('stack-update.edit', { deployment: deployment(wanted), request: TIMING }),
    rollBack: (withData = true) => send('stack-update.roll-back', { stack: 'shop', withData }),
    down: (withData = false) => accept('stack.remove', { name: 'shop', data: withData }),
    stop: (name: string) => must({ type: 'task.desire', taskId: task(name).id, desired: 'stopped', restart: false }),
    loseMachineOf: (name: string) => {
      runMachine();
      must({ ...close(task(name).id, 0, g(name)), cause: { kind: 'lost' } });
      must(release(task(name).id, 0, g(name)));
    },
    specs: () => Object.fromEntries(tasks().map(({ spec }) => [spec.name, spec])),
    files: () => revisionsOf(state, 'shop')[0]?.files?.id,
    isClosed: () => isClosedToClients(state, { stack: 'shop' }),
    /** The keys of the records that only edits have. */
    leftovers: () =>
      [editedSpecs, earlierSpecs, reservedFiles].flatMap((table) =>
        [...table.all(state).keys()].sort().map((key) => `${table.prefix}/${key}`),
      ),
    expectSnapshot: () => {
      const pairs = [...dumpState(state)];
      const bytes = encodeCbor(pairs);
      const decoded = decodeCbor(bytes, bytes.length) as { value: typeof pairs };
      expect([...dumpState(restoreState(decoded.value, state.applied, CATALOG))]).toEqual(pairs);
    },
  };
}
