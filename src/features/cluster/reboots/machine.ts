import { setTimeout as delay } from 'node:timers/promises';
import { dataSetLocation } from '#core/state/data-location.ts';
import type { ClusterState } from '#core/state/types.ts';
import { type DataSetId, dataSetOf } from '#model/backups.ts';
import type { NodeId } from '#model/ids.ts';
import { commit } from '#services/commit.ts';
import type { FeatureContext } from '#features/context.ts';
import { abilitiesOf, imagesMissingElsewhere, type MissingImage, whyNotUp } from './core/readiness.ts';
import {
  absences,
  beginAbsence,
  fitted,
  isUnderWay,
  latestReboot,
  rebootMachines,
  setMachine,
  updateAbsence,
} from './core/records.ts';
import type { MachineState } from './model.ts';
import type { System } from './system.ts';

// This machine goes down only when the current records give it the turn to reboot, or when a peer requests a shutdown.

/** The machine waits this long for a record to be committed, because a shutdown must also work without a master. */
const RECORD_MS = 3000;
/** Before a reboot, the tasks get as long to stop as in any shutdown of the machine. */
const REBOOT_STOP_MS = 600_000;
/** After a shutdown's time limit, a machine waits this long for the order to switch off, and then does so by itself. */
export const ORDER_MS = 15_000;
/** A machine that still runs this long after its system took the order resumes its work. */
const GOING_DOWN_MS = 180_000;

/** Returns the backed-up data of the slots that are assigned to a machine. */
export const dataOn = (state: ClusterState, node: NodeId): DataSetId[] =>
  [...(state.assignments.get(node)?.values() ?? [])].flatMap(({ taskId, slot }) => {
    const spec = state.tasks.get(taskId)?.spec;
    return spec?.backup === undefined ? [] : dataSetOf(spec.name, slot);
  });

type Context = Pick<FeatureContext, 'driver' | 'clock' | 'log' | 'departure'>;

export interface Storage {
  isSaved(set: DataSetId): Promise<boolean>;
  copyImage(missing: MissingImage, signal: AbortSignal): Promise<void>;
}

export class Machine {
  readonly #ctx: Context;
  readonly #system: System;
  readonly #storage: Storage;
  /** Holds the id of the reboot in which this machine gave up a turn to copy images. */
  #copiesFor: number | undefined;
  #stopped: Promise<DataSetId[]> | undefined;
  #ordered: Promise<string | undefined> | undefined;
  #isShuttingDown = false;

  constructor(ctx: Context, system: System, storage: Storage) {
    this.#ctx = ctx;
    this.#system = system;
    this.#storage = storage;
  }

  /** Returns whether this peer's records, which may be old, give `step` anything to do. */
  hasWork(): boolean {
    const { self, state } = this.#ctx.driver.peer;
    const isAsked = ['checking', 'rebooting'].includes(rebootMachines.get(state(), self)?.state ?? '');
    return absences.get(state(), self) !== undefined || (isAsked && isUnderWay(state()));
  }

  /** Does what the records ask of this machine now. */
  async step(): Promise<void> {
    const { driver } = this.#ctx;
    // The records of an agent that has just started may be old.
    if (!(await driver.readCurrent()).ok || this.#stopped !== undefined || this.#isShuttingDown) return;
    const { self: node } = driver.peer;
    const state = driver.peer.state();
    const [turn, absence, bootId] = [rebootMachines.get(state, node), absences.get(state, node), this.#system.bootId()];
    if (turn?.state === 'checking' && latestReboot(state)?.state === 'running') return await this.#check();
    if (turn?.state === 'rebooting' && absence?.bootId === bootId)
      return await this.#report('failed', 'its peer restarted, and the machine did not');
    if (whyNotUp(driver.clusterView(), node) !== undefined) return;
    if (absence !== undefined) {
      const back = updateAbsence.create(this.#meta(), { node, isSaved: absence.isSaved, backAs: bootId });
      if (absence.backAs !== bootId) await commit(driver, 'the return', back);
    } else if (turn?.state === 'rebooting') {
      const skip = turn.bootId === bootId ? this.#system.obstacle() : 'it has rebooted meanwhile';
      if (skip !== undefined) return await this.#report('skipped', skip);
      const id = latestReboot(state)?.id;
      if (this.#copiesFor !== id && imagesMissingElsewhere(driver.clusterView(), node).length > 0) {
        // The cluster may change during a long copy, so the master decides again afterwards.
        this.#copiesFor = id;
        return await this.#report('checking', 'it copies images to the machines that take its tasks');
      }
      await commit(driver, 'the reboot', this.#absence('reboot'));
      await this.#stopTasks(REBOOT_STOP_MS);
      if (!this.#isShuttingDown) await this.#order('reboot');
    }
  }

  /** Stops the tasks, and returns the data that lacks its last backup. The machine later switches off even without an order. */
  async shutDown(timeoutMs: number): Promise<{ obstacle: string } | { unsaved: DataSetId[] }> {
    const obstacle = this.#system.obstacle();
    if (obstacle !== undefined) return { obstacle };
    this.#isShuttingDown = true;
    setTimeout(() => void this.switchOff(), timeoutMs + ORDER_MS).unref();
    await Promise.race([this.#ctx.driver.propose(this.#absence('shutdown')), delay(RECORD_MS)]);
    return { unsaved: await this.#stopTasks(timeoutMs) };
  }

  /** Switches the machine off after `shutDown`. Returns the reason if the machine stays on. */
  async switchOff(): Promise<string | undefined> {
    return this.#isShuttingDown ? await this.#order('poweroff') : 'its peer has restarted meanwhile';
  }

  async #check(): Promise<void> {
    const { id, ifRequired, timeoutMs = 0 } = latestReboot(this.#ctx.driver.peer.state()) ?? {};
    if (this.#copiesFor === id) await this.#copyImages(timeoutMs / 2);
    const skip =
      this.#system.obstacle() ??
      (ifRequired && !(await this.#system.needsReboot()) ? 'its system does not ask for a reboot' : undefined);
    await this.#report(skip === undefined ? 'waiting' : 'skipped', skip ?? '', id);
  }

  /** A failed copy only costs time, because the task's next machine then fetches the image itself. */
  async #copyImages(limitMs: number): Promise<void> {
    const { driver, log } = this.#ctx;
    const signal = AbortSignal.timeout(Math.floor(limitMs));
    for (const missing of imagesMissingElsewhere(driver.clusterView(), driver.peer.self))
      await this.#storage
        .copyImage(missing, signal)
        .catch((error: unknown) =>
          log.error({ ...missing, error: String(error) }, 'an image is not copied ahead of the reboot'),
        );
  }

  #stopTasks(limitMs: number): Promise<DataSetId[]> {
    const { driver, departure } = this.#ctx;
    const { self: node, state } = driver.peer;
    const sets = new Set(dataOn(state(), node));
    const stopping = departure.stopTasks(limitMs, !this.#isShuttingDown);
    this.#stopped = stopping.then(async () => {
      const unsaved: DataSetId[] = [];
      for (const set of new Set([...sets, ...dataOn(state(), node)]))
        if (!(await this.#storage.isSaved(set).catch(() => false))) unsaved.push(set);
      // A replicated volume continues from its copies.
      const isSaved = unsaved.every((set) => dataSetLocation(state(), set).kind === 'replicated');
      const saved = updateAbsence.create(this.#meta(), { node, isSaved });
      await Promise.race([driver.propose(saved), delay(RECORD_MS)]);
      return unsaved;
    });
    return this.#stopped;
  }

  #order(action: 'reboot' | 'poweroff'): Promise<string | undefined> {
    const { log, departure } = this.#ctx;
    this.#ordered ??= this.#system.order(action).then(
      () => void setTimeout(departure.withdraw, GOING_DOWN_MS).unref(),
      async ({ message }: Error) => {
        log.error({ action, error: message }, 'the machine stays up');
        if (action === 'reboot') await Promise.allSettled([this.#report('failed', message)]);
        departure.withdraw();
        return message;
      },
    );
    return this.#ordered;
  }

  #absence(reason: 'reboot' | 'shutdown') {
    const { self: node, facts } = this.#ctx.driver.peer;
    const abilities = abilitiesOf(facts().get(node));
    return beginAbsence.create(this.#meta(), { node, reason, bootId: this.#system.bootId(), abilities });
  }

  async #report(state: MachineState, detail: string, id = latestReboot(this.#ctx.driver.peer.state())?.id ?? 0) {
    const { driver } = this.#ctx;
    const body = { id, node: driver.peer.self, state, detail: fitted(detail), bootId: this.#system.bootId() };
    await commit(driver, 'the reboot', setMachine.create(this.#meta(), body));
  }

  #meta() {
    return { by: this.#ctx.driver.peer.self, at: this.#ctx.clock.wall() };
  }
}
