import { setTimeout as delay } from 'node:timers/promises';
import type { BackupView } from '#services/api/schemas-data.ts';
import { expectRefusal, insist, isTaskGone } from './insist.ts';
import { RoundTrip, startAnew, type Trashing } from './round-trip.ts';
import type { Deletion } from './schedule.ts';
import type { Command, Input, Session } from './session.ts';
import { ATTEMPTS, type Steps } from './steps.ts';

// What each deleting command types, and what it may delete. Every acknowledged write and every manual backup must be there afterwards,
// or come back from the trash, unless the command named it and was confirmed.

const RETRY_MS = 2_000;

export class Deletions {
  readonly #session: Session;
  readonly #steps: Steps;
  /** The manual backups and branches that must outlive the command. */
  #history: BackupView[] = [];

  constructor(session: Session, steps: Steps) {
    this.#session = session;
    this.#steps = steps;
  }

  /** Brings the project into a known state, with a manual backup and later writes. */
  async prepare({ kind }: Deletion): Promise<void> {
    const session = this.#session;
    session.repairBackups();
    await this.#up();
    // After an `up` has succeeded, no interrupted command is still under way.
    for (const model of session.application.mounts.values()) model.withdraw(model.changes);
    if (kind === 'backup-rm' || kind === 'volume-discard') await this.#backUp();
    if (kind === 'volume-discard') await this.#restoreHistory('restore-stack');
    await this.#backUp();
    this.#history = (await session.lastingBackups()).filter((backup) => backup.pinned || backup.kind === 'branch');
  }

  async play(deletion: Deletion): Promise<void> {
    const session = this.#session;
    // While backups fail, `down` is refused.
    if (deletion.from === 'down' && !session.areBackupsFailing) await this.#down();
    else if (deletion.from !== 'running')
      await insist(session, { name: 'stop', args: ['compose', 'stop'], runs: false });
    await this.#play(deletion);
    await this.#expectHistory(deletion.kind);
    session.deletion = undefined;
    await this.#restoreHistory(deletion.kind === 'volume-rm' ? 'restore-task' : 'restore-stack');
  }

  async #play(deletion: Deletion): Promise<void> {
    const { kind, choice } = deletion;
    const { project, application, task } = this.#session;
    const holder = await this.#session.holder();
    const all = [...application.mounts.keys()];
    /** A member of a group has no data of its own, but may have backups from before it joined. */
    const unlessGrouped = (mounts: string[]): string[] => (holder === task ? mounts : []);
    const otherFolder = (): string => project.writeOtherFolder('trial', 'scratch');
    const trash = (trashing: Trashing) => new RoundTrip(this.#session, this.#steps, deletion, trashing).play();
    const stack = `/v1/stacks/${project.name}`;
    switch (kind) {
      case 'down-v':
        return trash({
          args: ['down', '-v'],
          mounts: all.filter((mount) => mount !== '/files' && mount !== '/host'),
          isPartial: true,
        });
      case 'down-v-by-name':
        return trash({ args: ['down', '-v', '-p', project.name], cwd: project.dir, mounts: all });
      case 'down-v-one-volume': {
        const volume = choice % 2 === 0 ? 'data' : 'more';
        const cwd = project.writeOtherFolder(project.service, volume);
        return trash({ args: ['down', '-v'], cwd, mounts: [`/${volume}`], isPartial: true });
      }
      case 'rm-fv':
        return trash({
          args: ['rm', '-fv', task],
          mounts: unlessGrouped(all.filter((mount) => mount !== '/jobs')),
        });
      case 'compose-rm-v':
        return trash({
          args: ['compose', 'rm', '-sfv'],
          mounts: unlessGrouped(['/jobs']),
          needsUp: true,
        });
      case 'api-delete':
        return trash({ args: ['DELETE', `${stack}?volumes=true`], isRequest: true, mounts: all });
      case 'down-v-other-folder': {
        const flags = choice % 2 === 0 ? ['--remove-orphans'] : [];
        return this.#spare(deletion, { args: ['down', '-v', ...flags], cwd: otherFolder() });
      }
      case 'down-other-folder':
        return this.#spare(deletion, { args: ['down', '--remove-orphans'], cwd: otherFolder() });
      case 'rm-other-folder':
        return this.#spare(deletion, { args: ['compose', 'rm', '-sfv'], cwd: otherFolder() });
      case 'up-other-folder':
        return this.#spare(deletion, { args: ['up', '-d', '--remove-orphans'], cwd: otherFolder() });
      case 'down-service':
        return this.#spare(deletion, { args: ['down', project.serviceName(project.service)] });
      case 'rm-f':
        return this.#spare(deletion, { args: ['rm', '-f', task] });
      case 'page-remove':
        return this.#spare(deletion, { args: ['DELETE', stack], isRequest: true });
      case 'keep-one':
        return this.#spare(deletion, { args: ['backup', 'policy', holder, '--keep', '1'] });
      case 'volume-rm':
        return this.#removeVolume(deletion, holder);
      case 'backup-rm':
      case 'volume-discard':
        return this.#removeBackup(deletion, holder);
    }
  }

  /** After this command, the next `up` must find all data without a restore. */
  async #spare({ kind, fault }: Deletion, input: Input): Promise<void> {
    const session = this.#session;
    // These two go ahead without a last backup, and the writes that it would have had become a branch.
    const mayBranch = session.areBackupsFailing && (kind === 'rm-f' || kind === 'up-other-folder');
    if (!mayBranch) session.deletion = { name: kind, former: new Map() };
    await insist(session, { name: kind, ...input, runs: false, fault }, () => isTaskGone(session, input.args));
    await this.#up({ may: this.#steps.reverting(() => mayBranch) });
  }

  /** Confirmed, it deletes the worker's data. A group has all data in one task, so there it is only tried unconfirmed. */
  async #removeVolume({ kind, fault }: Deletion, holder: string): Promise<void> {
    const session = this.#session;
    const worker = `${session.project.name}-${session.project.serviceName('worker')}`;
    const isGrouped = holder !== session.task;
    await this.#down();
    session.deletion = { name: kind, former: new Map() };
    await expectRefusal(session, ['volume', 'rm', holder]);
    if (isGrouped) return await this.#up();
    const isGone = async (): Promise<boolean> => (await session.lastingBackups()).every(({ task }) => task !== worker);
    await insist(session, { name: kind, args: ['volume', 'rm', worker, '--yes'], fault }, isGone);
    this.#history = this.#history.filter(({ task }) => task !== worker);
    for (const replacement of session.replacements) replacement.isBack ||= replacement.mount === '/jobs';
    await startAnew(session, this.#steps, ['/jobs']);
  }

  /** Deletes the oldest manual backup, or the oldest branch. */
  async #removeBackup({ kind, fault }: Deletion, holder: string): Promise<void> {
    const session = this.#session;
    const own = this.#history.filter(({ task, newest }) => task === holder && !newest);
    const target = own.findLast((one) => (kind === 'backup-rm' ? one.pinned : one.kind === 'branch' && !one.pinned));
    if (target === undefined) return session.fail('not-kept', `${holder} has lost the backup that was to be removed`);
    const args = [...kind.split('-'), holder, target.id];
    await expectRefusal(session, args);
    await this.#expectHistory(`${kind} without --yes`);
    // The discard of an undo point leaves the backup with its id, and the removal of that backup takes both.
    const isTarget = (one: typeof target): boolean =>
      one.set === target.set && one.id === target.id && (kind === 'backup-rm' || one.kind === 'branch');
    const isGone = async (): Promise<boolean> => !(await session.lastingBackups()).some(isTarget);
    for (const replacement of session.replacements) replacement.isBack ||= replacement.keptIn === target.id;
    await insist(session, { name: kind, args: [...args, '--yes'], fault }, isGone);
    this.#history = this.#history.filter((backup) => !isTarget(backup));
    await this.#up();
    if (!(await isGone())) session.fail('not-applied', `${target.id} is still listed`);
  }

  async #expectHistory(after: string): Promise<void> {
    const ids = (await this.#session.lastingBackups()).map(({ id }) => id);
    const gone = this.#history.filter(({ id }) => !ids.includes(id)).map(({ set, id }) => `${id} of ${set}`);
    if (gone.length > 0)
      this.#session.fail('not-kept', `manual backups or branches are gone after ${after}: ${gone.join(', ')}`);
  }

  async #restoreHistory(kind: 'restore-task' | 'restore-stack'): Promise<void> {
    const point = this.#steps.savePoints.at(-1);
    if (point === undefined) throw new Error('no manual backup was taken');
    await insist(this.#session, { name: 'restore-history', ...(await this.#steps.restore(kind, point)) });
  }

  async #backUp(): Promise<void> {
    const before = this.#steps.savePoints.length;
    for (let attempt = 1; attempt <= ATTEMPTS; attempt++) {
      await this.#steps.play({ kind: 'backup', isUndone: false, choice: 0 });
      if (this.#steps.savePoints.length > before) return;
      await delay(RETRY_MS);
    }
    this.#session.fail('refused', `backup now failed ${ATTEMPTS} times`);
  }

  async #up(more: Partial<Command> = {}): Promise<void> {
    await insist(this.#session, { ...this.#steps.up('up'), ...more });
  }

  async #down(): Promise<void> {
    await insist(this.#session, { name: 'down', args: ['down'], runs: false });
  }
}
