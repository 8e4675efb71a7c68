import { readEntries } from './files.ts';
import { expectRefusal, insist, isTaskGone } from './insist.ts';
import { type Effect, type Entries, entriesOf } from './oracle.ts';
import type { Deletion, Fault } from './schedule.ts';
import type { Command, Input, Session } from './session.ts';
import { replace, type Steps } from './steps.ts';
import { listTrash, namedWayBack, type TrashEntry } from './trash.ts';

/** A command that moves data to the trash. */
export interface Trashing extends Input {
  /** These start anew at the next `up`. */
  readonly mounts: readonly string[];
  /** The service has other mounts too. Bringing it back may take them back to the same moment. */
  readonly isPartial?: boolean;
  /** Bringing it back starts only some of the services that it removed. */
  readonly needsUp?: boolean;
}

interface WayBack {
  readonly entry: TrashEntry;
  readonly args: readonly string[];
}

type State = ReadonlyMap<string, Entries>;

const replacing = (state: State): Map<string, Effect> =>
  new Map([...state].map(([mount, entries]) => [mount, replace(entries)]));

/** Runs `up`, after which these mounts must hold what they would in a new project. */
export async function startAnew(session: Session, steps: Steps, mounts: readonly string[]): Promise<void> {
  const { project, shape, deletion } = session;
  const anew = (mount: string): Effect => {
    // An imported bind is the host's path again, which has the files from the time of the import.
    if (mount === '/host') return { kind: 'revert' };
    return replace(mount === '/files' ? entriesOf(readEntries(project.files)) : new Set());
  };
  // The stack remembers its last upload when only a task is removed, and keeps that if the folder would delete files from it.
  if (deletion?.name === 'rm-fv') session.application.mounts.get('/files')?.allow({ kind: 'revert' });
  await insist(session, { ...steps.up('up-empty'), may: new Map(mounts.map((mount) => [mount, anew(mount)])) });
  const written = mounts.filter((mount) => mount !== '/files' || shape.files === 'database');
  const kept = written.filter((mount) => !deletion?.former.has(mount));
  if (kept.length > 0) session.fail('not-applied', `${kept.join(', ')} did not start anew`);
}

/** Moves data to the trash and brings it back. */
export class RoundTrip {
  readonly #session: Session;
  readonly #steps: Steps;
  readonly #deletion: Deletion;
  readonly #trashing: Trashing;
  /** A path of the machine is never deleted or brought back. */
  readonly #inCluster: readonly string[];
  /** The last writes were in no backup at the deletion, so they may come back later, as a branch. */
  readonly #isUnsaved: boolean;
  /** Of the last command. */
  #output = '';

  constructor(session: Session, steps: Steps, deletion: Deletion, trashing: Trashing) {
    this.#session = session;
    this.#steps = steps;
    this.#deletion = deletion;
    this.#trashing = trashing;
    this.#inCluster = [...session.application.mounts.keys()].filter((one) => one !== '/host' || !steps.isOnHostPath);
    this.#isUnsaved = session.areBackupsFailing;
  }

  async play(): Promise<void> {
    const session = this.#session;
    const { kind, fault, isReturnKilled } = this.#deletion;
    const { mounts: named, isPartial, needsUp: _, ...input } = this.#trashing;
    const mounts = named.filter((mount) => this.#inCluster.includes(mount));
    session.deletion = { name: kind, former: new Map() };
    const way = await this.#findWayBack(
      { name: kind, ...input, runs: false, fault: isReturnKilled ? undefined : fault },
      async (added) => added !== undefined || (await isTaskGone(session, input.args)),
    );
    if (way === undefined) {
      // The mounts show whether the data is lost, or was never deleted.
      await insist(session, this.#steps.up('up'));
      // One volume can be taken only out of a backup that has the last writes. Otherwise the command has to say that it kept all.
      const isExcused = isPartial && this.#isUnsaved && /no data of \S+ was deleted/.test(this.#output);
      if (mounts.length > 0 && !isExcused) session.fail('not-applied', `${mounts.join(', ')} did not start anew`);
      return;
    }
    await expectRefusal(session, ['df', '--empty-trash', way.entry.name]);
    const returning = isPartial ? this.#inCluster : mounts;
    const deleted = this.#stateOf(returning);
    const returnFault = isReturnKilled ? fault : undefined;
    if (mounts.length === 0 || this.#deletion.returns === 'at-once')
      return void (await this.#bringBack(way, deleted, returnFault));

    await startAnew(session, this.#steps, mounts);
    const interim = this.#stateOf(returning);
    const displaced = this.#expectEntry(await this.#bringBack(way, deleted, returnFault));
    if (this.#deletion.returns !== 'twice' || this.#isUnsaved) return;
    const returned = this.#stateOf(returning);
    await this.#bringBack(this.#expectEntry(await this.#bringBack(displaced, interim)), returned);
  }

  #stateOf(mounts: readonly string[]): State {
    return new Map([...this.#session.application.state].filter(([mount]) => mounts.includes(mount)));
  }

  #expectEntry(way: WayBack | undefined): WayBack {
    return way ?? this.#session.fail('not-kept', 'the data that was in the way is not in the trash');
  }

  /** Runs the command, and returns how to bring back what it has moved to the trash. */
  async #findWayBack(
    command: Command,
    isDone: (added: TrashEntry | undefined, entries: readonly TrashEntry[]) => boolean | Promise<boolean>,
  ): Promise<WayBack | undefined> {
    const session = this.#session;
    const before = (await listTrash(session)).map(({ id }) => id);
    const newest = (entries: readonly TrashEntry[]) => entries.find(({ id }) => !before.includes(id));
    const kills = session.cluster.kills.length;
    const { output, codes } = await insist(session, command, async () => {
      const entries = await listTrash(session);
      return await isDone(newest(entries), entries);
    });
    const entries = await listTrash(session);
    this.#output = output;
    const named = namedWayBack(output);
    const entry = named ? entries.find(({ id }) => id === named.id) : newest(entries);
    if (named && entry === undefined) session.fail('not-kept', `the trash lacks ${named.id}, which the command named`);
    const wasUndisturbed = !codes.includes(null) && kills === session.cluster.kills.length;
    if (entry && !named && wasUndisturbed && !command.isRequest)
      session.report('silent', `${command.args.join(' ')} did not say how to bring ${entry.name} back`);
    return entry && { entry, args: named?.args ?? ['restore', entry.name, '--trash', entry.id] };
  }

  /**
   * `earlier` is what the mounts held a little before they went to the trash. For those that have lost a write since, the reading
   * that found this has recorded the exact state. Returns the way back for the data that has gone to the trash in its place.
   */
  async #bringBack({ entry, args }: WayBack, earlier: State, fault?: Fault): Promise<WayBack | undefined> {
    const session = this.#session;
    const { application, deletion } = session;
    const former = new Map(deletion?.former);
    deletion?.former.clear();
    const isUntouched = former.size === 0;
    const others = new Map(isUntouched ? [] : [...earlier].filter(([mount]) => !former.has(mount)));
    const effects = this.#isUnsaved
      ? { may: this.#steps.reverting((mount) => earlier.has(mount)) }
      : { must: replacing(former), may: replacing(others) };
    const starts = this.#deletion.from === 'running' && !this.#trashing.needsUp;
    session.shouldRun = undefined;
    const displaced = await this.#findWayBack(
      {
        name: 'bring-back',
        args: [...args, '--yes'],
        cwd: session.project.dir,
        fault,
        ...effects,
        ...(starts && { runs: true }),
      },
      (_, entries) => entries.every(({ id }) => id !== entry.id),
    );
    if (session.shouldRun !== true) await insist(session, this.#steps.up('up'));
    for (const [mount, entries] of isUntouched ? (deletion?.former ?? []) : former) {
      if ([...entries].every((one) => application.mounts.get(mount)?.entries.has(one))) continue;
      if (!this.#isUnsaved) session.fail('lost', `${mount} did not come back`);
      session.replacements.push({ mount, former: entries, toKeep: entries });
    }
    // An attempt that was interrupted must not excuse a later loss.
    for (const model of application.mounts.values()) model.withdraw(model.changes);
    return displaced;
  }
}
