import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { RESTART_WAIT_MS } from '#core/master/fleet.ts';
import { upgradeBlockers } from '#core/peer/version-gate.ts';
import {
  endUpgrade,
  latestUpgrade,
  machinesIn,
  setMachine,
  startUpgrade,
  storeFile,
  peerUpgradesCore,
  upgradeFiles,
  upgradeMachines,
} from '#features/cluster/peer-upgrades/core.ts';
import type { MachineState } from '#features/cluster/peer-upgrades/model.ts';
import { monoMs, nodeId } from '#model/ids.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import { Bed } from '#test/features/compute/jobs/bed.ts';

const NODES = ['n1', 'n2', 'n3'];
const TIMEOUT_MS = 120_000;
const sha256 = (digit: number): string => String(digit).repeat(64);

/** n1 is the master. */
class Site extends Bed {
  constructor() {
    super([1, 1, 1], {}, RECORDS_VERSION);
  }

  get upgrade() {
    return latestUpgrade(this.state);
  }

  upload(digit = 1) {
    return this.command(storeFile, { sha256: sha256(digit), root: 'root', holders: [nodeId('n1')] });
  }

  start(records = RECORDS_VERSION) {
    const files = [{ arch: 'x64', format: 'tar', sha256: sha256(1) } as const];
    return this.command(startUpgrade, {
      release: { id: '1.0-a', version: '1.0', records },
      files,
      timeoutMs: TIMEOUT_MS,
    });
  }

  /** Runs the controller, and returns the machines whose turn it is. */
  step(): string[] {
    const [controller] = peerUpgradesCore.controllers ?? [];
    const context = { ...this.context, self: nodeId('n1') };
    if (controller?.isActive(this.state))
      for (const command of controller.create()(context, monoMs(this.now)).commands ?? []) this.run(command);
    return machinesIn(this.state, 'preparing', 'restarting');
  }

  report(node: string, state: MachineState, from = upgradeMachines.get(this.state, node)?.state ?? 'waiting') {
    return this.command(setMachine, { id: this.upgrade?.id ?? 0, node: nodeId(node), from, state, detail: '' });
  }

  cancel() {
    return this.command(endUpgrade, { id: this.upgrade?.id ?? 0, state: 'cancelled' });
  }

  set(node: string, status: string): void {
    this.members.set(node, { status, since: this.now });
  }
}

function started(): Site {
  const site = new Site();
  site.upload();
  expect(site.start().ok).toBe(true);
  return site;
}

test('takes the master last, and one that was off when it returns', () => {
  const site = started();
  site.set('n2', 'dead');
  for (const node of ['n3', 'n1']) {
    expect(site.step()).toEqual([node]);
    site.report(node, 'upgraded');
  }
  expect([site.step(), site.upgrade?.state, upgradeFiles.all(site.state).size]).toEqual([[], 'running', 1]);
  site.set('n2', 'alive');
  expect(site.step()).toEqual(['n2']);
  site.report('n2', 'skipped');
  expect([site.step(), site.upgrade?.state, upgradeFiles.all(site.state).size]).toEqual([[], 'done', 0]);
});

test('waits while a machine is suspected, and passes over one that dies before its restart but not after', () => {
  const site = started();
  site.set('n3', 'suspect');
  expect(site.step()).toEqual([]);
  site.set('n3', 'alive');
  expect(site.step()).toEqual(['n2']);
  site.set('n2', 'dead');
  expect([site.step(), site.step()]).toEqual([[], ['n3']]);
  expect(site.report('n2', 'restarting', 'preparing').ok).toBe(false);
  site.report('n3', 'restarting');
  site.set('n3', 'dead');
  site.now += 10 * TIMEOUT_MS;
  expect(site.step()).toEqual(['n3']);
  expect(site.cancel().ok).toBe(true);
});

test('a silent machine is on trial through the timeout and the rollback, but not for ever', () => {
  const site = started();
  site.step();
  site.report('n2', 'restarting');
  for (const node of ['n2', 'n3']) site.set(node, 'dead');
  const conditions = () => ['n2', 'n3'].map((node) => site.context.condition(nodeId(node)));
  const lost = { kind: 'lost', why: 'is dead', removed: false };
  const trialUntil = site.now + TIMEOUT_MS + 2 * RESTART_WAIT_MS;
  site.now += TIMEOUT_MS + RESTART_WAIT_MS;
  expect(conditions()).toEqual([{ ...lost, trialUntil }, lost]);
  expect([site.cancel().ok, site.start().ok]).toEqual([false, false]);
  site.now += RESTART_WAIT_MS;
  expect(conditions()).toEqual([lost, lost]);
});

test('the cluster version waits for a trial, and for a machine that rolled back', () => {
  const site = started();
  const facts = new Map(NODES.map((node) => [node, { wireVersion: RECORDS_VERSION }])) as never;
  // As the next release sees this cluster.
  const blockers = () =>
    upgradeBlockers({ ...site.state, cluster: { version: RECORDS_VERSION - 1 } } as never, facts, () => true);
  site.step();
  site.report('n2', 'restarting');
  expect(blockers()).toEqual(['n2']);
  site.report('n2', 'upgraded');
  expect(blockers()).toEqual([]);
  site.step();
  site.report('n3', 'restarting');
  site.report('n3', 'failed');
  expect([blockers(), site.step(), site.upgrade?.state]).toEqual([['n3'], [], 'stopped']);
  site.cancel();
  expect(blockers()).toEqual([]);
});

test('refuses a release that is too old or not uploaded, and keeps the files of a running upgrade', () => {
  const site = new Site();
  expect(site.start()).toMatchObject({ code: 'not_found' });
  site.upload();
  expect(site.start(RECORDS_VERSION - 1)).toMatchObject({ code: 'refused' });
  site.start();
  for (let digit = 2; digit <= 9; digit++) site.upload(digit);
  expect([...upgradeFiles.all(site.state).keys()]).toEqual([sha256(1), sha256(9)]);
});

test('whatever machines report, one at most has its turn, and none gets it after a failure', async () => {
  const states: MachineState[] = ['waiting', 'preparing', 'restarting', 'upgraded', 'skipped', 'failed'];
  const action = fc.tuple(fc.constantFrom(...NODES), fc.constantFrom(...states, 'alive', 'dead'), fc.boolean());
  await fc.assert(
    fc.property(fc.array(action, { minLength: 20, maxLength: 60 }), (actions) => {
      const site = started();
      for (const [node, what, isStepping] of actions) {
        if (what === 'alive' || what === 'dead') site.set(node, what);
        else site.report(node, what as MachineState);
        if (isStepping) site.step();
        const limit = machinesIn(site.state, 'failed').length > 0 ? 0 : 1;
        expect(machinesIn(site.state, 'preparing', 'restarting').length).toBeLessThanOrEqual(limit);
      }
    }),
  );
});
