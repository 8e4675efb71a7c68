import { type Counts, NO_COUNTS } from './counts.ts';
import type { VolumeDefect } from './defects.ts';
import { BLOCKS, Disk, EXTENT_BLOCKS, PIECE_BLOCKS } from './disk.ts';
import { injectFaults, isolate, LONGEST_FAULT_MS } from './faults.ts';
import type { Machine } from './machine.ts';
import type { Mount } from './mount.ts';
import { check } from './oracle.ts';
import { LONGEST_DELAY_MS, RECORDS_MS, World } from './world.ts';

/** How long each seed runs under faults. */
export const SEED_MS = 120_000;
/** A planted defect must be caught within this many seeds. */
export const HUNT_SEEDS = 1000;
/** Covers the timeout of a silent connection and the longest pause between retries. */
const RECOVERY_MS = 50_000;

/** Waits until the volume has all of its copies, and stops the application after a checkpoint. */
function recover(world: World): { primary: Machine; mount: Mount; replicas: Machine[] } {
  const { records, counts } = world;
  const { flushes } = counts;
  world.isApplicationBusy = true;
  world.expect('flushes complete and all copies are in sync', RECOVERY_MS, () => {
    const { inSync, primary, term } = records.volume;
    const { mount } = world.machine(primary);
    const state = mount?.primary?.state;
    if (state?.term !== term || !state.isOpen || counts.flushes === flushes || !mount?.isIdle) return false;
    const links = [...state.links.values()];
    const isCurrent = state.proposal === undefined && links.every(({ acked }) => acked === state.seq);
    return isCurrent && records.view.holder === primary && inSync.length === world.copies;
  });
  world.isApplicationBusy = false;
  const primary = world.machine(records.volume.primary);
  const mount = primary.mount as Mount;
  mount.flush('checkpoint');
  world.expect('a checkpoint completes', RECOVERY_MS, () => mount.isIdle);
  const replicas = records.volume.inSync.filter((node) => node !== primary.id).map((node) => world.machine(node));
  return { primary, mount, replicas };
}

function checkScrub(world: World): void {
  const { primary, mount, replicas } = recover(world);
  // The first may have to repair the primary before the second can repair a replica.
  for (let pass = 0; pass < 2; pass++) {
    mount.primary?.post({ type: 'scrub' });
    world.run(3000);
  }
  for (const { id, disk } of replicas)
    for (let block = 0; block < BLOCKS; block++) {
      const piece = Math.floor(block / PIECE_BLOCKS);
      const [ours, theirs] = [primary.disk.image.read(block), disk.image.read(block)];
      if (ours === theirs) continue;
      const isRepairable = ours < 0 ? primary.disk.isDamaged(block) : disk.isDamaged(block);
      const isHeldBack = theirs < 0 && primary.disk.digest(piece).isDamaged;
      check(!isRepairable || isHeldBack, 'scrub', () => `block ${block} differs on ${id} and was not repaired`);
      const { links, lost } = mount.primary?.state ?? {};
      const isReported = links?.get(id)?.differing.has(piece) === true || lost?.has(piece) === true;
      check(isReported, 'scrub', () => `block ${block} differs on ${id} and was not reported`);
    }
}

/** A replica loses power, misses one block, and returns. */
function checkReturn(world: World): void {
  const { mount, replicas } = recover(world);
  const replica = replicas[0] as Machine;
  replica.cutPower();
  replica.comparedPieces = 0;
  mount.write(0, 1);
  world.expect('a write completes', 100, () => mount.isIdle);
  mount.flush('flush');
  if (world.copies > world.minCopies) {
    const limitMs = world.config.stallMs + 2 * RECORDS_MS + 4 * world.diskMs;
    world.expect('a flush completes without a dead replica', limitMs, () => mount.isIdle);
    world.counts.timedFlushes++;
  } else check(!world.run(1500, () => mount.isIdle), 'min-copies', () => 'a flush completed with too few copies');
  replica.isOn = true;
  world.expect(
    'a replica returns',
    RECOVERY_MS,
    () => mount.isIdle && world.records.volume.inSync.includes(replica.id),
  );
  const { comparedPieces } = replica;
  check(comparedPieces <= EXTENT_BLOCKS / PIECE_BLOCKS, 'only-changes', () => `${comparedPieces} pieces were compared`);
}

/** The primary's disk ignores flushes, loses power and returns at once. One member stays up. The recovery is interrupted at random. */
function checkIgnoredFlushes(world: World): void {
  const { rng, oracle, machines } = world;
  const { primary, replicas } = recover(world);
  for (const machine of machines) machine.isOfEarlierRelease = false;
  world.config = { ...world.config, memberWaitMs: RECOVERY_MS };
  world.isApplicationBusy = true;
  world.run(rng.next() * 500);
  const earlier = new Disk(primary.disk);
  world.run(rng.next() * (rng.pick([100, 2000]) ?? 0));
  for (const machine of [primary, ...replicas.slice(1).filter(() => rng.next() < 0.5)]) {
    machine.cutPower();
    machine.isOn = true;
  }
  const blocks = [...earlier.image.cached.keys()];
  const uncorrupted = blocks.filter((block) => !oracle.corruptedPieces.has(Math.floor(block / PIECE_BLOCKS)));
  primary.disk.loseWritesSince(earlier, uncorrupted, (replicas[0] as Machine).disk, rng);
  const interruptions = [
    () => primary.unmount(),
    () => primary.killServer(),
    () => rng.pick([...(primary.mount?.primary?.connections.values() ?? [])])?.reset(),
  ];
  for (let left = rng.int(0, 3); left > 0; left--) {
    world.run(3000, () => primary.mount?.primary?.state !== undefined);
    world.run(rng.next() * 20 * (world.networkMs + world.diskMs));
    rng.pick(interruptions)?.();
  }
  recover(world);
  primary.disk.hasLostWrites = false;
  oracle.checkMembers('acknowledged');
}

/** The primary's cable is cut. Once it is no member, its application goes on for a moment with only its own copy. */
function checkDetach(world: World): void {
  const { primary, mount } = recover(world);
  world.isApplicationBusy = true;
  isolate(world, primary, world.now + LONGEST_FAULT_MS);
  // With `minCopies` it may stay a member.
  if (world.run(LONGEST_FAULT_MS / 2, () => !world.records.volume.inSync.includes(primary.id))) {
    mount.detach();
    world.run(500);
    world.isApplicationBusy = false;
    world.expect('the flushes of a detached primary complete', 1000, () => mount.isIdle);
  }
  world.run(primary.isolatedUntil - world.now);
  world.moveTo = primary.id;
  world.expect('the task moves back', RECOVERY_MS, () => world.records.volume.primary === primary.id);
  recover(world);
}

/** Throws if an invariant is violated. */
export function runSeed(seed: string, defect?: VolumeDefect, print?: (line: string) => void): Counts {
  const world = new World(seed, defect, print);
  injectFaults(world);
  world.run(SEED_MS);
  world.hasFaults = false;
  world.run(Math.max(LONGEST_FAULT_MS, LONGEST_DELAY_MS));
  world.moveTo = undefined;
  world.run(1000);
  checkScrub(world);
  checkReturn(world);
  checkDetach(world);
  checkIgnoredFlushes(world);
  const { primary, replicas } = recover(world);
  if (world.machines.length > world.copies) {
    // For good: a spare machine has to take its place.
    const victim = world.rng.pick([primary, ...replicas]) ?? primary;
    victim.cutPower();
    world.isApplicationBusy = true;
    world.expect('a lost machine is dropped', RECOVERY_MS, () => !world.records.volume.inSync.includes(victim.id));
    recover(world);
  }
  return world.counts;
}

export interface Outcome {
  readonly seeds: number;
  readonly counts: Counts;
  readonly broken: { readonly seed: string; readonly error: string } | undefined;
}

export function addCounts(sum: Counts, more: Counts): void {
  for (const key of Object.keys(sum) as (keyof Counts)[]) sum[key] += more[key];
}

/** Runs the seeds `PREFIX-from` to `PREFIX-(to - 1)`. Stops at the first that violates an invariant. */
export function runSeeds(prefix: string, from: number, to: number, defect?: VolumeDefect): Outcome {
  const counts = { ...NO_COUNTS };
  for (let next = from; next < to; next++) {
    const seed = `${prefix}-${next}`;
    try {
      addCounts(counts, runSeed(seed, defect));
    } catch (error) {
      return { seeds: next - from + 1, counts, broken: { seed, error: String(error) } };
    }
  }
  return { seeds: to - from, counts, broken: undefined };
}

/** A defect can break a lesser invariant first. With `rule`, the search goes on until a seed breaks one that matches. */
export function findVolumeDefect(defect: VolumeDefect, rule = /./): Outcome {
  for (let from = 0; ;) {
    const found = runSeeds(`hunt-${defect}`, from, HUNT_SEEDS, defect);
    from += found.seeds;
    if (found.broken === undefined || rule.test(found.broken.error)) return { ...found, seeds: from };
  }
}
