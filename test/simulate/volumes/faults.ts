import { firstPeriodOf } from '#features/data/replication/core/messages.ts';
import { BLOCKS, Disk, PIECE_BLOCKS } from './disk.ts';
import type { Machine } from './machine.ts';
import type { World } from './world.ts';

export const LONGEST_FAULT_MS = 20_000;

/** `until`: when the fault ends, if it lasts. */
type Fault = (world: World, machine: Machine, until: number) => void;

function cutPower(world: World, machine: Machine, until: number): void {
  if (!machine.isOn) return;
  world.counts.powerCuts++;
  machine.cutPower();
  world.at(until, () => (machine.isOn = true));
}

function block(from: Machine, to: Machine, until: number): void {
  from.blockedUntil.set(to, Math.max(until, from.blockedUntil.get(to) ?? 0));
}

export function isolate({ machines }: World, machine: Machine, until: number): void {
  machine.isolatedUntil = until;
  for (const other of machines) {
    block(machine, other, until);
    block(other, machine, until);
  }
}

const anyConnection = ({ rng, machines }: World) =>
  rng.pick(machines.flatMap(({ mount }) => [...(mount?.primary?.connections.values() ?? [])]));

/** Only where the design can detect it and another member has the data. README.md lists the conditions. */
function replaceDisk(world: World, machine: Machine, until: number, disk: Disk): void {
  const { inSync, checkpoint, term } = world.records.volume;
  const hasOther = inSync.some((node) => node !== machine.id && !world.machine(node).disk.isReplaced);
  const hasOldPrimary = world.machines.some(({ mount }) => mount !== undefined && mount.term !== term);
  const { period } = disk.header.read(0);
  if (!machine.isOn || !hasOther || hasOldPrimary || world.pendingProposals > 0) return;
  if (period >= checkpoint || checkpoint < firstPeriodOf(term)) return;
  cutPower(world, machine, until);
  world.counts[period === 0 ? 'wipedDisks' : 'rolledBackDisks']++;
  disk.isReplaced = true;
  machine.disk = disk;
}

function corrupt(world: World, { disk }: Machine): void {
  const block = world.rng.int(0, BLOCKS - 1);
  const value = disk.image.read(block);
  const { corruptions, corruptedPieces } = world.oracle;
  if (value <= 0 || corruptions.has(~value) || disk.image.unsynced.some(({ index }) => index === block)) return;
  world.counts.corruptions++;
  disk.image.cached[block] = disk.image.durable[block] = ~value;
  corruptions.set(~value, disk.isDamaged(block));
  corruptedPieces.add(Math.floor(block / PIECE_BLOCKS));
}

const FAULTS: Readonly<Record<string, readonly [weight: number, inject: Fault]>> = {
  'power cut': [4, cutPower],
  'power cut of several': [
    2,
    (world, _, until) => {
      const share = world.rng.pick([0.5, 1]) ?? 1;
      for (const machine of world.machines)
        if (world.rng.next() < share) cutPower(world, machine, world.now + (until - world.now) * world.rng.next());
    },
  ],
  'server kill': [
    3,
    (world, machine) => {
      world.counts.serverKills++;
      machine.killServer();
    },
  ],
  'slow disk': [2, (_, machine, until) => (machine.slowUntil = Math.max(until, machine.slowUntil))],
  'full disk': [1, (_, machine, until) => (machine.fullUntil = until)],
  'one-way partition': [3, ({ rng, machines }, from, until) => block(from, rng.pick(machines) ?? from, until)],
  isolation: [2, isolate],
  'broken connection': [3, (world) => anyConnection(world)?.reset()],
  'silent connection': [1, (world) => Object.assign(anyConnection(world) ?? {}, { isSilent: true })],
  'no majority': [1, (world, _, until) => (world.noMajorityUntil = until)],
  'expired lease': [2, (world) => world.closeSlot()],
  // The two may differ, like machines that disagree on who is alive.
  stop: [3, (world, { id }, until) => world.stopTask([id, world.rng.pick(world.machines)?.id ?? id], until)],
  move: [2, (world) => (world.moveTo = world.rng.pick(world.machines)?.id)],
  scrub: [1, (_, { mount }) => mount?.primary?.post({ type: 'scrub' })],
  'scrub-part': [
    2,
    ({ rng }, { mount }) => {
      const extents = [...(mount?.primary?.state?.marks.keys() ?? [])].filter(() => rng.next() < 0.5);
      mount?.primary?.post({ type: 'scrub', extents });
    },
  ],
  pressure: [2, ({ rng }, { mount }) => mount?.primary?.post({ type: 'pressure', isBusy: rng.next() < 0.8 })],
  snapshot: [2, (_, machine) => (machine.snapshot = new Disk(machine.disk))],
  'disk rollback': [2, (world, machine, until) => replaceDisk(world, machine, until, new Disk(machine.snapshot))],
  'disk wipe': [1, (world, machine, until) => replaceDisk(world, machine, until, new Disk())],
  corruption: [4, corrupt],
};

/** Injects faults while `world.hasFaults`. Each seed leaves out some kinds, so that the others meet more often. */
export function injectFaults(world: World): void {
  const { rng } = world;
  const kinds = Object.entries(FAULTS)
    .filter(() => rng.next() < 0.7)
    .flatMap(([name, [weight, inject]]) => Array.from({ length: weight }, () => ({ name, inject })));
  const gapMs = rng.pick([2000, 5000, 12_000]) ?? 0;
  const next = (): void => {
    const kind = rng.pick(kinds);
    if (!world.hasFaults || kind === undefined) return;
    const { inSync, primary } = world.records.volume;
    const machine = world.machine(rng.pick([primary, ...inSync, rng.pick(world.machines)?.id]) ?? primary);
    const until = world.now + rng.next() * (rng.pick([300, 3000, 6000, LONGEST_FAULT_MS]) ?? 0);
    world.trace?.(machine.id, { fault: kind.name, until });
    kind.inject(world, machine, until);
    // Often during the recovery from this one.
    world.after(rng.next() * (rng.next() < 0.4 ? 400 : gapMs), next);
  };
  world.after(rng.next() * gapMs, next);
}
