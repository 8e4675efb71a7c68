import { mkdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { type Fleet, fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab, type HostLab } from '#test/fixtures/host-lab.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { until } from '#chaos/scenario/until.ts';
import { type ReplicaLife, endOf, overlapsOf, startOf } from './overlap.ts';
import { signalPeer } from './fault-injector.ts';
import { TickFiles, tickCommand, uptimeMs } from './witness.ts';

// Two machines, with and without a witness: who dies, how, and what becomes of the replicas of both. The table that people
// read is in src/core/caretaker/README.md; its rows are played here on real hosts.

/**
 * What becomes of a replica while its machine is struck. `stays`: it goes on. `moves`: it ends, and runs on the other machine.
 * `doubles`: it goes on, and another runs as well until the machines meet again. `waits`: it runs nowhere until then.
 */
export type Fate = 'stays' | 'moves' | 'doubles' | 'waits';

export interface Row {
  readonly witness: boolean;
  /** Of the two machines that run tasks. With a witness all three vote; `voter` is then the first, `learner` the second. */
  readonly dies: 'voter' | 'learner';
  readonly how: 'power' | 'agent' | 'agent and boot' | 'cut';
  /** Of the struck machine's replicas. */
  readonly struck: { readonly keep: Fate; readonly stop: Fate };
  /** Of the other machine's replicas. */
  readonly other: { readonly keep: Fate; readonly stop: Fate };
}

const UNTOUCHED = { keep: 'stays', stop: 'stays' } as const;
const MOVES = { keep: 'moves', stop: 'moves' } as const;
const GUARDED = { keep: 'doubles', stop: 'moves' } as const;
const BOTH_SIDES = { keep: 'doubles', stop: 'stays' } as const;

const alone = { witness: false } as const;
const witnessed = { witness: true } as const;

export const ROWS: readonly Row[] = [
  { ...alone, dies: 'learner', how: 'power', struck: MOVES, other: UNTOUCHED },
  { ...alone, dies: 'learner', how: 'agent', struck: UNTOUCHED, other: UNTOUCHED },
  { ...alone, dies: 'learner', how: 'agent and boot', struck: GUARDED, other: UNTOUCHED },
  { ...alone, dies: 'learner', how: 'cut', struck: GUARDED, other: BOTH_SIDES },
  // Without the only vote nothing can be committed: exclusive replicas end everywhere, since no lease is renewed.
  {
    ...alone,
    dies: 'voter',
    how: 'power',
    struck: { keep: 'moves', stop: 'waits' },
    other: { keep: 'stays', stop: 'waits' },
  },
  { ...alone, dies: 'voter', how: 'agent', struck: UNTOUCHED, other: UNTOUCHED },
  {
    ...alone,
    dies: 'voter',
    how: 'agent and boot',
    struck: { keep: 'doubles', stop: 'waits' },
    other: { keep: 'stays', stop: 'waits' },
  },
  { ...alone, dies: 'voter', how: 'cut', struck: BOTH_SIDES, other: GUARDED },
  ...(['voter', 'learner'] as const).flatMap((dies): readonly Row[] => [
    { ...witnessed, dies, how: 'power', struck: MOVES, other: UNTOUCHED },
    { ...witnessed, dies, how: 'agent', struck: UNTOUCHED, other: UNTOUCHED },
    { ...witnessed, dies, how: 'agent and boot', struck: GUARDED, other: UNTOUCHED },
    { ...witnessed, dies, how: 'cut', struck: GUARDED, other: BOTH_SIDES },
  ]),
];

export const rowName = (row: Row): string =>
  `${row.witness ? 'two machines and a witness' : 'two machines'}, ${row.dies}: ${row.how}`;

export interface RowResult {
  readonly row: Row;
  /** Empty: all was as the table says. */
  readonly wrong: readonly string[];
  /** From the blow to the first tick of the replicas that were to run elsewhere. */
  readonly elsewhereMs: { readonly keep?: number; readonly stop?: number };
}

export interface FewMachinesOptions {
  /** Disks, logs and ticks; removed at the end. */
  readonly dir: string;
  readonly prefix: string;
  readonly subnet: string;
  readonly log: (message: string) => void;
}

/** A lease that is not renewed has run out by then, and a new one could have been granted twice. */
const WATCHED_MS = 10_000;
const SETTLE_TIMEOUT_MS = 60_000;
/** A replica whose last tick is older does not live. */
const FRESH_MS = 1_000;
const KINDS = ['keep', 'stop'] as const;
type Kind = (typeof KINDS)[number];

/** Plays rows on hosts of their own, those with and those without a witness on one cluster each. */
export async function playRows(rows: readonly Row[], options: FewMachinesOptions): Promise<readonly RowResult[]> {
  const results: RowResult[] = [];
  for (const witness of [false, true]) {
    const some = rows.filter((row) => row.witness === witness);
    if (some.length === 0) continue;
    const cluster = new SmallCluster(witness, options);
    try {
      await cluster.form();
      for (const row of some) {
        const result = await cluster.play(row);
        const times = KINDS.flatMap((kind) =>
          result.elsewhereMs[kind] === undefined ? [] : [`${kind} elsewhere after ${result.elsewhereMs[kind]} ms`],
        );
        options.log(
          [rowName(row), ...times, result.wrong.length === 0 ? 'as the table says' : result.wrong.join('; ')].join(
            '; ',
          ),
        );
        results.push(result);
      }
    } finally {
      await cluster.close();
    }
  }
  return results;
}

class SmallCluster {
  readonly #witness: boolean;
  readonly #lab: HostLab;
  readonly #fleet: Fleet;
  readonly #ticks: TickFiles;
  #played = 0;

  constructor(witness: boolean, options: FewMachinesOptions) {
    this.#witness = witness;
    const { dir, prefix, subnet, log } = options;
    const hosts = witness ? 3 : 2;
    rmSync(join(dir, 'witness'), { recursive: true, force: true });
    mkdirSync(dir, { recursive: true });
    this.#ticks = new TickFiles(dir, new Map([1, 2].map((host) => [`${prefix}-${host}`, host])));
    const engineArgs = this.#ticks.engineArgs;
    this.#lab = createHostLab({ hosts, dir: join(dir, prefix), prefix, subnet, docker: true, engineArgs }, { log });
    this.#fleet = fleetOnHosts(this.#lab);
  }

  async form(): Promise<void> {
    await this.#lab.up();
    const image = busyboxImage();
    await Promise.all([1, 2].map((host) => this.#lab.loadImage(host, image)));
    const witnesses = this.#witness ? 1 : 0;
    await this.#fleet.form({ peers: 2 + witnesses, joining: 0, witnesses, runtime: 'docker', seed: 'few' });
  }

  async close(): Promise<void> {
    this.#fleet.close();
    await this.#lab.down();
    this.#ticks.remove();
  }

  async play(row: Row): Promise<RowResult> {
    this.#played += 1;
    const names = { keep: `keep-${this.#played}`, stop: `stop-${this.#played}` };
    for (const kind of KINDS) await this.#start(names[kind], kind);
    const struck = await this.#whoDies(row);
    const before = this.#lives();
    const atMs = uptimeMs();
    const mend = await this.#strike(row, struck);
    await this.#watch(row, struck, names, atMs);
    const during = this.#lives();
    const meetMs = uptimeMs();
    await mend();
    await this.#oneEach(names);

    const wrong: string[] = [];
    const elsewhereMs: { keep?: number; stop?: number } = {};
    for (const kind of KINDS) {
      for (const old of before.filter((life) => life.task === names[kind])) {
        const expected = old.host === struck ? row.struck[kind] : row.other[kind];
        const next = during.find((life) => life.task === old.task && life.slot === old.slot && startOf(life) > atMs);
        const seen = fateOf(
          during.find((life) => life.replica === old.replica && life.host === old.host),
          next,
          meetMs,
        );
        if (seen !== expected)
          wrong.push(`${kind} on the ${old.host === struck ? 'struck' : 'other'} machine: ${seen}, not ${expected}`);
        if (next && old.host === struck) elsewhereMs[kind] = startOf(next) - atMs;
      }
    }
    const overlaps = overlapsOf(
      this.#lives().filter((life) => life.task === names.stop),
      [],
    );
    if (overlaps.length > 0) wrong.push(`${overlaps.length} overlaps of exclusive replicas`);
    await Promise.all(KINDS.map((kind) => this.#fleet.client(1).removeTask(names[kind])));
    return { row, wrong, elsewhereMs };
  }

  /** Two replicas, one on each machine. */
  async #start(name: string, kind: Kind): Promise<void> {
    const command = tickCommand('container', name);
    await this.#fleet.submit({
      name,
      runtime: 'docker',
      image: BUSYBOX_IMAGE,
      command,
      replicas: 2,
      onPartition: kind,
      stopSignal: 'SIGKILL',
    });
    await until(`${name} runs on both machines`, SETTLE_TIMEOUT_MS, () => {
      const living = this.#living(name);
      return living.length === 2 && new Set(living.map((life) => life.host)).size === 2;
    });
  }

  async #whoDies(row: Row): Promise<number> {
    const voter = row.witness ? 1 : await until('there is a master', SETTLE_TIMEOUT_MS, () => this.#fleet.master());
    return row.dies === 'voter' ? voter : 3 - voter;
  }

  /** Resolves to what makes it good again. */
  async #strike({ how }: Row, host: number): Promise<() => Promise<unknown>> {
    if (how === 'agent') {
      signalPeer(this.#lab, host, 'agent');
      return async () => {}; // boot's business
    }
    this.#fleet.setReachable([host], false);
    if (how === 'cut') {
      await this.#lab.cut(host);
      return async () => {
        await this.#lab.heal();
        this.#fleet.setReachable([host], true);
      };
    }
    if (how === 'agent and boot') signalPeer(this.#lab, host, 'both');
    else await this.#lab.kill(host);
    return async () => {
      if (how === 'power') await this.#lab.start(host);
      await this.#fleet.restart(host);
    };
  }

  /** Long enough for what must happen, and for what must not. */
  async #watch(row: Row, struck: number, names: Readonly<Record<Kind, string>>, atMs: number): Promise<void> {
    const awaited = KINDS.filter((kind) => ['moves', 'doubles'].includes(row.struck[kind]));
    const began = (kind: Kind): boolean =>
      this.#lives().some((life) => life.task === names[kind] && life.host !== struck && startOf(life) > atMs);
    await until('replicas run elsewhere', SETTLE_TIMEOUT_MS, () => awaited.every(began)).catch(() => {}); // the verdict names them
    await delay(Math.max(0, atMs + WATCHED_MS - uptimeMs()));
  }

  /** Machines that have met again: every slot has one replica, and the peers say so too. */
  async #oneEach(names: Readonly<Record<Kind, string>>): Promise<void> {
    await this.#fleet.untilAlive(this.#lab.size);
    await until('one replica of each is left', SETTLE_TIMEOUT_MS, async () => {
      const slots = KINDS.map((kind) => this.#living(names[kind]).map((life) => life.slot));
      if (!slots.every((some) => some.length === 2 && new Set(some).size === 2)) return false;
      return (await this.#fleet.tasks()).every((task) => task.state === 'running');
    });
  }

  #lives(): readonly ReplicaLife[] {
    return this.#ticks.lives();
  }

  #living(task: string): readonly ReplicaLife[] {
    return this.#lives().filter((life) => life.task === task && uptimeMs() - endOf(life) < FRESH_MS);
  }
}

function fateOf(old: ReplicaLife | undefined, next: ReplicaLife | undefined, nowMs: number): Fate {
  const goesOn = old !== undefined && nowMs - endOf(old) < FRESH_MS;
  if (goesOn) return next === undefined ? 'stays' : 'doubles';
  return next === undefined ? 'waits' : 'moves';
}
