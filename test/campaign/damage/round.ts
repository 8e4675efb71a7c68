import { join, relative } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { signalPid } from '#chaos/scenario/hosts/processes.ts';
import { createRng, type Rng } from '#model/random.ts';
import { signalPeer, volumeServerPids } from '../fault-injector.ts';
import { type Roles, WAIT_MS } from '../replication/cluster.ts';
import { seconds } from '../replication/report.ts';
import { type Cluster, TASK } from './cluster.ts';
import { damageCopy, flushDamage, type Snapshot } from './files.ts';
import { DIRECTORY, IMAGE, type Round } from './schedule.ts';

/** How long a machine stays off, or a file fails, if the task cannot be read meanwhile. Longer than a failover takes. */
const PATIENCE_MS = 6_000;
const WRITES_ROLLED_BACK = 20;
/** Just outside what docs/replication.md says cannot be recognized when both machines lose power. */
const BOTH_CUT = { quietMs: 3_500, rolledBackMs: 5_500 };

/** One round, from two verified copies to two verified copies. */
export class RoundPlayer {
  /** What was done, for the log and for a failure. */
  readonly notes: string[] = [];
  readonly #cluster: Cluster;
  readonly #round: Round;
  readonly #rng: Rng;
  readonly #roles: Roles;
  readonly #damaged: number;
  readonly #good: number;
  readonly #dir: string;
  #snapshot: Snapshot | undefined;

  constructor(cluster: Cluster, round: Round, roles: Roles, seed: string) {
    const { primary, replica } = roles;
    this.#cluster = cluster;
    this.#round = round;
    this.#rng = createRng(`${seed} ${round.number}`);
    this.#roles = roles;
    [this.#damaged, this.#good] = round.copy === 'primary' ? [primary, replica] : [replica, primary];
    this.#dir = cluster.copyDir(this.#damaged);
    this.notes.push(`damaged host ${this.#damaged}, good host ${this.#good}`);
  }

  /** `snapshots`: by host, its copy as it was before the previous round. */
  async play(snapshots: ReadonlyMap<number, Snapshot>): Promise<void> {
    const cluster = this.#cluster;
    const { client, failingFile, site } = cluster;
    await this.#prepare(snapshots);
    if (this.#round.power === 'on') this.#damage();
    await this.#fault();
    failingFile.recover();
    if (this.#round.damage === 'eio') this.notes.push(`${failingFile.failures} calls failed`);
    const faultEndedAt = Date.now();
    await site.powerOn();
    await cluster.untilReadWhole();
    await cluster.untilWritten();
    const writtenAt = Date.now();
    await cluster.roles();
    this.notes.push(
      `written after ${seconds(writtenAt - faultEndedAt)}, in sync after ${seconds(Date.now() - faultEndedAt)}`,
    );
    client.allowsErrors = false;
    const said = await cluster.untilVerified();
    this.notes.push(`verify${said.length > 1 ? ` (${said.length} times, first '${said[0]}')` : ''}: ${said.at(-1)}`);
    await cluster.untilReadWhole();
  }

  async #prepare(snapshots: ReadonlyMap<number, Snapshot>): Promise<void> {
    const { damage, file, region, fault } = this.#round;
    const cluster = this.#cluster;
    const isBothCut = fault === 'cut-both';
    if (damage === 'roll-back') {
      // The other files may not change within a round.
      const prefersEarlier = this.#rng.next() < 0.5 || (file !== IMAGE && file !== DIRECTORY);
      const earlier = prefersEarlier ? snapshots.get(this.#damaged) : undefined;
      this.#snapshot = earlier ?? cluster.snapshot(this.#damaged);
      this.notes.push(`to before ${earlier === undefined ? 'this' : 'the previous'} round`);
      const minimum = delay(isBothCut && file === DIRECTORY ? BOTH_CUT.rolledBackMs : 0);
      await Promise.all([cluster.untilWritten(WRITES_ROLLED_BACK), minimum]);
    }
    const hitsLastWrites = file === IMAGE && (damage === 'roll-back' || (region ?? 'old-data') !== 'old-data');
    if (!isBothCut || !hitsLastWrites) return;
    cluster.client.pause = 'requested';
    await cluster.until('the volume is flushed', () => cluster.client.pause === 'flushed');
    // A routine backup of changed data would write its stamp into the volume during the pause.
    await cluster.backUp();
    await delay(BOTH_CUT.quietMs);
  }

  #damage(): void {
    const { client, failingFile, site } = this.#cluster;
    const { lab } = site;
    if (this.#round.damage === 'eio') {
      const inside = join(lab.homeInside, relative(lab.paths(this.#damaged).home, this.#dir), this.#round.file);
      failingFile.fail(inside, ['read', 'write', 'sync'], lab.hostname(this.#damaged));
      return;
    }
    const materials = { rng: this.#rng, written: client.ledger.blocks(), snapshot: this.#snapshot };
    this.notes.push(
      this.#cluster.whileServerIsStopped(this.#damaged, () => damageCopy(this.#dir, this.#round, materials)),
    );
    flushDamage(this.#dir, this.#round);
  }

  async #cut(hosts: readonly number[]): Promise<void> {
    const { client, site } = this.#cluster;
    if (hosts.includes(this.#good)) client.allowsErrors = true;
    await site.powerOff(hosts);
    client.pause = 'no';
  }

  /** Waits for a reading, which may have errors, by an instance that is at least the given one. */
  async #read(instance = 0): Promise<void> {
    const { client } = this.#cluster;
    const since = client.requestReading();
    const isRead = () => client.instances >= instance && client.readAt >= Math.max(since, client.connectedAt);
    await this.#cluster.until('the task is read', () => isRead() || Date.now() > since + PATIENCE_MS);
    if (!isRead()) this.notes.push(`not read within ${PATIENCE_MS} ms`);
  }

  async #fault(): Promise<void> {
    const { client, site, failingFile } = this.#cluster;
    const { fault, power } = this.#round;
    const damaged = this.#damaged;
    if (fault === 'cut-both' || fault === 'cut-damaged' || power === 'off') {
      const hosts = fault === 'cut-both' ? [damaged, this.#good] : [damaged];
      await this.#cut(hosts);
      if (power === 'off') this.#damage();
      // The others return at once, before the cluster has given up their copies.
      if (fault === 'cut-good' || (fault === 'cut-damaged' && this.#rng.next() < 0.5)) await this.#read();
      await site.boot(hosts);
      if (fault === 'cut-both' || fault === 'cut-damaged') return await this.#read();
      await site.powerOn();
      // With one copy in sync there would be nothing to fail over to.
      if (this.#round.damage !== 'eio') await this.#cluster.roles();
    }
    const nextInstance = client.instances + 1;
    switch (fault) {
      case 'cut-good':
        await this.#cut([this.#good]);
        return await this.#read();
      case 'move': {
        const isOnDamaged = client.hostname === site.lab.hostname(damaged);
        const to = isOnDamaged ? (this.#rng.pick([this.#good, this.#roles.spare]) as number) : damaged;
        // The product may refuse to move to a damaged copy, or wait until it has repaired it.
        const moving = site
          .peer()
          .moveTask(TASK, nodeName(to), WAIT_MS)
          .then(
            () => this.notes.push(`moved to host ${to}`),
            (error) => this.notes.push(`not moved to host ${to}: ${error.message}`),
          );
        await this.#read(nextInstance);
        failingFile.recover();
        return void (await moving);
      }
      case 'restart-task':
        await site.fleet.request('POST', `/v1/tasks/${TASK}/restart`, {});
        return await this.#read(nextInstance);
      case 'restart-peer':
        signalPeer(site.lab, damaged, 'both');
        await site.fleet.restart(damaged);
        return await this.#read();
      default:
        // A new server cannot continue a mount on a copy that it cannot open, so requests fail until the task is killed.
        client.allowsErrors ||= client.hostname === site.lab.hostname(damaged) && this.#round.region === undefined;
        for (const pid of volumeServerPids(site.lab, damaged)) signalPid(pid, 'SIGKILL');
        return await this.#read();
    }
  }
}
