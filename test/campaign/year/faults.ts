import { setTimeout as delay } from 'node:timers/promises';
import type { Fault, Step } from './schedule.ts';
import type { Site } from './site.ts';

/** Long enough for a failover. */
const FAULT_MS = 15_000;
const BLINK_MS = 1000;

async function powerCycle(site: Site, hosts: readonly number[], offMs: number): Promise<void> {
  await site.powerOff(...hosts);
  await delay(offMs);
  await site.powerOn(...hosts);
}

async function lasting(begin: () => unknown, end: () => unknown): Promise<void> {
  await begin();
  await delay(FAULT_MS);
  await end();
}

/** Each is over when it returns. */
export const STRIKES: Readonly<Record<Fault, (site: Site, machine: number, step: Step) => Promise<unknown>>> = {
  power: (site, machine) => powerCycle(site, [machine], FAULT_MS),
  blink: (site, machine) => powerCycle(site, [machine], BLINK_MS),
  site: (site) => powerCycle(site, site.machines, BLINK_MS),
  cable: ({ lab }, machine) =>
    lasting(
      () => lab.cut(machine),
      () => lab.heal(),
    ),
  switch: ({ lab }) =>
    lasting(
      () => lab.partition([]),
      () => lab.heal(),
    ),
  engine: ({ lab }, machine) => lab.dockerd(machine, 'stop').then(() => lab.dockerd(machine, 'start')),
  'full-disk': ({ lab }, machine) =>
    lasting(
      () => lab.disk(machine, 'fill'),
      () => lab.disk(machine, 'free'),
    ),
  clock: ({ clock }, machine, step) =>
    lasting(
      () => clock(machine).set(step.clock),
      () => clock(machine).set('right'),
    ),
};
