import { setImmediate as nextTurn } from 'node:timers/promises';
import { formCluster } from '#chaos/sim/setup.ts';
import type { Peer } from '#core/peer/peer.ts';
import type { ClientResult } from '#core/peer/types.ts';
import type { CommandDescriptor } from '#core/state/types.ts';
import { latestReboot, rebootMachines, startReboot } from '#features/cluster/reboots/core/records.ts';
import { Machine as Agent } from '#features/cluster/reboots/machine.ts';
import type { System } from '#features/cluster/reboots/system.ts';
import { wallMs } from '#model/ids.ts';
import type { Machine } from '#test/simulate/world/machine.ts';
import { makeWorld } from '#test/simulate/world/world.ts';

const STEP_MS = 250;
export const TIMEOUT_MS = 45_000;

/** A simulated machine with the agent's part of this feature, and a stand-in for its operating system. */
export class Host implements System {
  readonly machine: Machine;
  readonly #site: Site;
  problem: string | undefined;
  isRebootRequired = false;
  /** `ignores`: it accepts an order and stays up. */
  behaviour: 'obeys' | 'refuses' | 'ignores' | 'stays-off' = 'obeys';
  #current: { peer: Peer; agent: Agent; isBusy: boolean } | undefined;

  constructor(site: Site, machine: Machine) {
    this.#site = site;
    this.machine = machine;
  }

  bootId = (): string => `boot-${this.machine.supervisors}`;
  obstacle = (): string | undefined => this.problem;
  needsReboot = async (): Promise<boolean> => this.isRebootRequired;

  async order(action: 'reboot' | 'poweroff'): Promise<void> {
    const { world, orders } = this.#site;
    orders.push({ host: this, action, othersUp: world.machines.filter((m) => m !== this.machine && m.up).length });
    if (this.behaviour === 'refuses') throw new Error('planted refusal');
    if (this.behaviour === 'ignores') return;
    this.machine.post({ type: 'leave' });
    this.machine.after(30, () => this.machine.powerOff());
    if (action === 'reboot' && this.behaviour === 'obeys') world.after(12_000, () => this.machine.powerOn());
  }

  get agent(): Agent {
    const peer = this.machine.peer as Peer;
    if (this.#current?.peer !== peer) this.#current = { peer, agent: this.#createAgent(peer), isBusy: false };
    return this.#current.agent;
  }

  step(): void {
    if (!this.machine.up) return;
    const [agent, current] = [this.agent, this.#current];
    if (current === undefined || current.isBusy || !agent.hasWork()) return;
    current.isBusy = true;
    void Promise.allSettled([agent.step()]).then(() => (current.isBusy = false));
  }

  #createAgent(peer: Peer): Agent {
    const { machine } = this;
    const { world } = this.#site;
    const wall = () => wallMs(world.wallNow());
    const propose = (command: object) =>
      new Promise<ClientResult>((resolve) => machine.peer === peer && world.propose(machine, { ...command }, resolve));
    // A command that changes nothing is applied after all earlier ones.
    const readCurrent = () => propose({ type: 'feature', name: 'absence.end', body: { node: 'none' } });
    const stopTasks = () =>
      new Promise<void>((resolve) => {
        machine.post({ type: 'depart', kind: 'shutdown' });
        const poll = (): void => {
          if (peer.isMovingTasks()) machine.post({ type: 'tasks-moved' });
          if (peer.isReadyToLeave()) resolve();
          else machine.after(STEP_MS, poll);
        };
        poll();
      });
    const ctx = {
      driver: { peer, propose, readCurrent, clusterView: () => peer.clusterView(machine.now(), wall()) },
      clock: { wall },
      log: { error: () => {} },
      departure: { stopTasks, withdraw: () => machine.peer === peer && machine.killAgent(500) },
    };
    return new Agent(ctx as never, this, {
      isSaved: async () => !world.backups.failingOn.has(machine),
      copyImage: async () => {},
    });
  }
}

export class Site {
  readonly world;
  readonly hosts: Host[];
  readonly orders: { host: Host; action: string; othersUp: number }[] = [];

  constructor(machines: number, seed = 'power') {
    this.world = makeWorld(`${seed}-${machines}`, machines, { traced: false });
    formCluster(this.world);
    this.hosts = this.world.machines.map((machine) => new Host(this, machine));
    // Until the best ranked machine has become master.
    this.world.run(this.world.now + 15_000);
  }

  get master(): Host {
    const up = this.hosts.filter(({ machine }) => machine.up);
    return up.find(({ machine }) => machine.peer?.leader() === machine.id) ?? (up[0] as Host);
  }

  get state() {
    return (this.master.machine.peer as Peer).state();
  }

  get reboot() {
    return this.hosts.some(({ machine }) => machine.up) ? latestReboot(this.state) : undefined;
  }

  turnOf({ machine }: Host) {
    return rebootMachines.get(this.state, machine.id);
  }

  async wait(ms: number, isDone = () => false): Promise<void> {
    for (const end = this.world.now + ms; this.world.now < end && !isDone(); await nextTurn()) {
      for (const host of this.hosts) host.step();
      this.world.run(this.world.now + STEP_MS);
    }
  }

  async command<T>({ name }: CommandDescriptor<T>, body: T): Promise<boolean> {
    let result: ClientResult | undefined;
    this.world.propose(this.master.machine, { type: 'feature', name, body }, (one) => (result = one));
    await this.wait(10_000, () => result !== undefined);
    return result?.ok === true && result.result.ok;
  }

  start(ifRequired = false): Promise<boolean> {
    return this.command(startReboot, { ifRequired, timeoutMs: TIMEOUT_MS });
  }

  finish(): Promise<void> {
    return this.wait(10 * TIMEOUT_MS, () => (this.reboot?.state ?? 'running') !== 'running');
  }
}
