import { randomBytes } from 'node:crypto';
import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest';
import type { ChunkId } from '#model/backups.ts';
import { chunkIdOf } from '#model/chunk-id.ts';
import { TaskOrgError } from '#model/errors.ts';
import { chunkFilesOf, type DataMachine, DataMachines } from '#test/fixtures/data-machines.ts';
import { describeTree, never } from '#test/fixtures/trees.ts';
import { useLongTimeouts } from '#test/fixtures/long-timeouts.ts';

// What can be wrong with machines and wires while a backup travels: it arrives whole, or somebody says why not.

vi.mock('#adapters/worker/worker-link.ts', () => import('#test/fixtures/worker-here.ts'));

let machines: DataMachines;
let [a, b, c] = [] as unknown as [DataMachine, DataMachine, DataMachine];
let root: ChunkId;
let source: string;
const part = (path: string) => [{ name: 'work', path }];

beforeEach(async () => {
  machines = new DataMachines();
  useLongTimeouts();
  [a, b, c] = [machines.add('a'), machines.add('b'), machines.add('c')];
  source = join(machines.dir, 'data');
  mkdirSync(source);
  for (const name of ['one', 'two', 'three']) writeFileSync(join(source, name), randomBytes(300_000));
  ({ root } = await a.trees.capture({ set: 'db.0', parts: part(source), previous: null }, never));
});
afterEach(() => machines.end());

const flip = (path: string): void => writeFileSync(path, flipped(readFileSync(path)));
function flipped(bytes: Uint8Array): Uint8Array {
  const other = Uint8Array.from(bytes);
  other[other.length - 20] = (other[other.length - 20] as number) ^ 1;
  return other;
}
/** Only chunks are that large. */
const discardReservation = (of: readonly DataMachine[]): void => {
  machines.onTheWay = (from, bytes) => (bytes.length > 1000 && of.some((m) => m.id === from) ? flipped(bytes) : bytes);
};
async function expectWhole(on: DataMachine): Promise<void> {
  const target = join(on.dir, 'restored');
  await on.trees.restore(root, part(target), never);
  expect(describeTree(target)).toEqual(describeTree(source));
}

it('a holder that reaches its quota in the middle of a transfer says so', async () => {
  const full = machines.add('full', { quotaBytes: 100_000 });
  machines.older.add(full.id);
  writeFileSync(join(source, 'large'), randomBytes(16_000_000));
  const large = await a.trees.capture({ set: 'db.0', parts: part(source), previous: root }, never);
  await expect(a.exchange.push(large.root, full.id, never)).rejects.toMatchObject({ code: 'disk_full' });
});

describe('a chunk that is flipped', () => {
  it('in flight from one holder comes from another; from all of them nobody takes it', async () => {
    await a.exchange.push(root, b.id, never);
    discardReservation([a, b]);
    const fetched = c.exchange.fetch(root, [a.id, b.id], never);
    await expect(fetched).rejects.toMatchObject({
      code: 'not_found',
      retryable: true,
      message: expect.stringMatching(/none of the 2 machines asked: .* that are not its own/),
    });
    expect(chunkFilesOf(c).every(({ id }) => chunkFilesOf(a).some((one) => one.id === id))).toBe(true);
    discardReservation([a]);
    await c.exchange.fetch(root, [a.id, b.id], never);
    await expectWhole(c);
  });

  it('in flight to a holder is refused there, so that the machine is not counted as one', async () => {
    discardReservation([a]);
    await expect(a.exchange.push(root, b.id, never)).rejects.toMatchObject({ code: 'invalid_input' });
    discardReservation([]);
    await a.exchange.push(root, b.id, never);
    machines.down.add(a.id);
    await c.exchange.fetch(root, [b.id], never);
    await expectWhole(c);
  });

  it('on the disk of a holder comes from another, and is set aside there', async () => {
    await a.exchange.push(root, b.id, never);
    for (const { path } of chunkFilesOf(a)) flip(path);
    await c.exchange.fetch(root, [a.id, b.id], never);
    await expectWhole(c);
    expect(readdirSync(join(a.dir, 'chunks', 'spoiled')).length).toBeGreaterThan(0);
    await a.exchange.fetch(root, [b.id, c.id], never);
    await expectWhole(a);
  });
});

describe('much data', () => {
  beforeEach(async () => {
    for (let i = 0; i < 40; i++) writeFileSync(join(source, `large-${i}`), randomBytes(500_000));
    ({ root } = await a.trees.capture({ set: 'db.0', parts: part(source), previous: null }, never));
  });

  it('goes from worker thread to worker thread, to holders and from them: not over the streams between agents', async () => {
    let streamed = 0;
    machines.onTheWay = (_, bytes) => {
      streamed += bytes.length;
      return bytes;
    };
    const sent = await a.exchange.push(root, b.id, never);
    expect(sent).toBeGreaterThan(20_000_000);
    machines.down.add(a.id);
    await c.exchange.fetch(root, [a.id, b.id], never);
    // A few chunks of the index.
    expect(streamed).toBeLessThan(100_000);
    await expectWhole(c);
  });

  it('goes to a machine of an older version, and comes from it, over streams', async () => {
    machines.older.add(b.id);
    await a.exchange.push(root, b.id, never);
    machines.down.add(a.id);
    await c.exchange.fetch(root, [b.id], never);
    await expectWhole(c);
  });

  it('comes whole though much of it is damaged on the disks of both holders, where what is found so is set aside', async () => {
    await a.exchange.push(root, b.id, never);
    // No chunk on both.
    const third = (id: ChunkId): number => id.charCodeAt(id.length - 2) % 3;
    for (const [i, machine] of [a, b].entries())
      for (const { id, path } of chunkFilesOf(machine)) if (third(id) === i) flip(path);
    await c.exchange.fetch(root, [a.id, b.id], never);
    await expectWhole(c);
    const setAside = [a, b].flatMap(({ dir }) => readdirSync(join(dir, 'chunks', 'spoiled')));
    expect(setAside.length).toBeGreaterThan(0);
  });
});

describe('a backup whose chunks nobody has', () => {
  it('altogether, or but for one: how many are missing, and what to do', async () => {
    const missing = (count: number, of: number) => ({
      code: 'not_found',
      message: `${count} chunks could be had from none of the ${of} machines asked`,
      hint: expect.stringContaining('restore an older one'),
    });
    const nobodys = chunkIdOf(randomBytes(32));
    await expect(c.exchange.fetch(nobodys, [a.id, b.id], never)).rejects.toMatchObject(missing(1, 2));
    await a.exchange.push(root, b.id, never);
    const [large] = chunkFilesOf(a).filter(({ path }) => readFileSync(path).length > 100_000);
    for (const machine of [a, b]) for (const { id, path } of chunkFilesOf(machine)) if (id === large?.id) rmSync(path);
    await expect(c.exchange.fetch(root, [a.id, b.id], never)).rejects.toMatchObject(missing(1, 2));
    await expect(c.exchange.fetch(root, [], never)).rejects.toThrow('no machine that holds this backup can be reached');
  });
});

describe('a holder', () => {
  it('that dies while it gives is replaced by the others', async () => {
    await a.exchange.push(root, b.id, never);
    let sent = 0;
    machines.onTheWay = (from, bytes) => {
      if (from === a.id && bytes.length > 1000 && ++sent > 1) {
        machines.down.add(a.id);
        throw new TaskOrgError('unreachable', 'the transfer was cut off', { retryable: true });
      }
      return bytes;
    };
    await c.exchange.fetch(root, [a.id, b.id], never);
    await expectWhole(c);
  });

  it('or a target whose disk is full says so, keeps what it has, and takes the rest when there is room', async () => {
    const full = machines.add('full', { quotaBytes: 500_000 });
    const said = { code: 'disk_full', hint: expect.stringContaining('raise the quota') };
    await expect(a.exchange.push(root, full.id, never)).rejects.toMatchObject(said);
    await expect(full.exchange.fetch(root, [a.id], never)).rejects.toMatchObject(said);
    await machines.close('full');
    const roomy = machines.add('full');
    await roomy.exchange.fetch(root, [a.id], never);
    await expectWhole(roomy);
  });
});
