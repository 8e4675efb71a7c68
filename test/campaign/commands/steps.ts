import { join } from 'node:path';
import type { Result } from './command-line.ts';
import { addEntries, numbered, readEntries } from './files.ts';
import { type Effect, type Entries, entriesOf } from './oracle.ts';
import type { Copy } from './project.ts';
import type { Step, StepKind } from './schedule.ts';
import type { Command, Session } from './session.ts';

// What each step types, and what it thereby asks to happen to the data. Any other change of the data is a violation.

const DOCKER_ENTRIES: Entries = new Set(numbered('docker-volume', 5));
export const ATTEMPTS = 4;
/** The way back that a message names. */
const UNDO = /task-org ((?:restore|compose -p \S+ restore-files) [\w., -]*\w)/g;

/** A manual backup of the stack, and what the application had acknowledged when it was taken. */
export interface SavePoint {
  readonly ids: readonly string[];
  /** The main service's. */
  readonly mainId: string;
  /** The mounts that are in that one. */
  readonly mainMounts: readonly string[];
  readonly state: ReadonlyMap<string, Entries>;
}

export const replace = (entries: Entries): Effect => ({ kind: 'replace', entries });
const on = (mount: string, effect: Effect): Map<string, Effect> => new Map([[mount, effect]]);

/** The command that the output names. If it warns that the last writes become a branch, the backup that was found to have them takes its place. */
function wayBack(output: string, replaced: readonly { readonly keptIn?: string | undefined }[]): string | undefined {
  const named = [...output.matchAll(UNDO)].at(-1)?.[1];
  if (!output.includes('become a branch once')) return named;
  const set = /^restore (\w\S*) --backup \w+$/.exec(named ?? '')?.[1];
  const [branch, ...others] = new Set(replaced.map(({ keptIn }) => keptIn));
  return set && branch?.startsWith('baf') && others.length === 0 ? `restore ${set} --backup ${branch}` : undefined;
}

export class Steps {
  readonly #session: Session;
  savePoints: SavePoint[] = [];
  #notes = 0;

  constructor(session: Session) {
    this.#session = session;
    const { cluster, shape, project } = session;
    if (!shape.hasDockerVolume) return;
    const labels = { 'com.docker.compose.project': project.name, 'com.docker.compose.volume': 'data' };
    const volume = cluster.engines.get(shape.node)?.createVolume(this.#dockerVolume, labels);
    if (volume) addEntries(volume.Mountpoint, [...DOCKER_ENTRIES]);
  }

  get #dockerVolume(): string {
    return `${this.#session.project.name}_data`;
  }

  async first({ kind, fault }: Step): Promise<void> {
    const command = kind === 'import-volumes' ? this.up(kind, '--import-volumes') : this.up(kind);
    const imported = this.#session.shape.hasDockerVolume && { must: on('/data', replace(DOCKER_ENTRIES)) };
    await this.#insist({ ...command, ...imported, fault });
  }

  /** Every sequence ends with running services, so that its last commands are judged too. */
  async last(): Promise<void> {
    if (this.#session.shouldRun !== true) await this.#insist(this.up('up'));
  }

  async play(step: Step): Promise<void> {
    const session = this.#session;
    const before = session.replacements.length;
    // Else an earlier command's replacement may show during this step, and this step's undo would not reverse it.
    const wasCertain = this.isCertain;
    const result = await this.#play(step);
    const replaced = session.replacements.slice(before);
    if (result?.code !== 0 || replaced.length === 0 || !wasCertain || !this.isCertain) return;
    const named = wayBack(result.output, replaced);
    // While backups fail, the last writes are in no branch yet. They are looked for once backups work again.
    if (named === undefined || !step.isUndone || session.areBackupsFailing) return;
    const isOneMount = named.includes('restore-files');
    await session.run({
      name: 'undo',
      args: [...named.split(' '), ...(isOneMount || named.includes('--yes') ? [] : ['--yes'])],
      must: new Map(replaced.map(({ mount, former }) => [mount, replace(former)])),
      // The other mounts of the data set go back to the same moment.
      may: this.reverting((mount) => !isOneMount && !replaced.some((one) => one.mount === mount)),
    });
  }

  async #play({ kind, fault, choice }: Step): Promise<Result | undefined> {
    const session = this.#session;
    const { project } = session;
    const run = (command: Omit<Command, 'name'>): Promise<Result> => session.run({ name: kind, ...command, fault });
    const otherCopy = (): Copy =>
      (['clone', 'older', 'diverged'] as const)[choice % (session.shape.files === 'database' ? 3 : 2)] ?? 'clone';
    switch (kind) {
      case 'up':
        project.version += 1;
        return run(this.up(kind));
      case 'up-edited':
        project.use('own');
        project.edit();
        project.version += 1;
        return run(this.up(kind));
      case 'up-clone':
      case 'up-older':
      case 'up-diverged':
        project.use(kind.slice('up-'.length) as Copy);
        return run(this.up(kind));
      case 'delete-files':
      case 'use-project': {
        project.use(otherCopy());
        const flags = kind === 'delete-files' ? ['--delete-files'] : ['--use-project', './files'];
        return run({ ...this.up(kind, ...flags), may: on('/files', replace(entriesOf(readEntries(project.files)))) });
      }
      case 'use-cluster':
        project.use(otherCopy());
        return run(this.up(kind, '--use-cluster', './files'));
      case 'down':
      case 'stop':
        return void (await this.#insist({ name: kind, args: ['compose', kind], runs: false, fault }));
      case 'restart-cleaned':
        project.clean();
        return run({ args: ['compose', 'restart'], runs: true });
      case 'start':
      case 'restart':
        return run({ args: ['compose', kind], runs: true });
      case 'rename-service':
        project.service = ['app', 'web', 'api'].filter((name) => name !== project.service)[choice % 2] ?? '';
        return run(this.up(kind));
      case 'regroup':
        project.isGrouped = !project.isGrouped;
        return run(this.up(kind));
      case 'rename-project':
        return this.#renameProject(run);
      case 'volume-cp':
        return this.#whileStopped(async () => run(await this.#copyNote()));
      case 'backup':
        return this.#backUp(run);
      case 'restore-task':
      case 'restore-stack': {
        const point = this.savePoints[choice % this.savePoints.length];
        return point && run(await this.restore(kind, point));
      }
      case 'rollback':
        // The earlier revision has the folder as it was, without a photo that was added since.
        return run({
          args: ['rollback', session.task],
          may: this.reverting((mount) => mount === '/files' && session.shape.files === 'library'),
        });
      case 'rollback-with-data': {
        const isGrouped = (await session.holder()) !== session.task;
        const may = this.reverting((mount) => isGrouped || mount !== '/jobs');
        return run({ args: ['rollback', session.task, '--with-data', '--yes'], may });
      }
      case 'import-volumes':
      case 'import-binds':
        return run(this.up(kind, `--${kind}`));
      case 'replace-volumes':
        return run({
          ...this.up(kind, '--import-volumes', '--replace-volumes', '--yes'),
          must: on('/data', replace(DOCKER_ENTRIES)),
        });
      case 'import-docker':
        return run({
          args: ['volume', 'import-docker', this.#dockerVolume, await session.holder(), '--replace'],
          must: on('/data', replace(DOCKER_ENTRIES)),
        });
    }
  }

  /** No earlier command may still change the data. */
  get isCertain(): boolean {
    return [...this.#session.application.mounts.values()].every(({ changes }) => changes.length === 0);
  }

  /** The files that the application finds in `/host` are the machine's own, which no backup has. */
  get isOnHostPath(): boolean {
    const { application, project } = this.#session;
    return application.containers.get('/host')?.mounts.some(({ Source }) => Source === project.hostPath) ?? false;
  }

  up(name: string, ...flags: string[]): Command {
    this.#session.project.writeComposeFile();
    return { name, args: ['up', '-d', '--remove-orphans', ...flags], runs: true };
  }

  reverting(includes: (mount: string) => boolean): Map<string, Effect> {
    const mounts = [...this.#session.application.mounts.keys()].filter(includes);
    return new Map(mounts.map((mount) => [mount, { kind: 'revert' }]));
  }

  /** Repeats a command, without its fault, until it succeeds. Returns the output of all attempts. */
  async #insist(command: Command): Promise<string> {
    let output = '';
    for (let attempt = 1; attempt <= ATTEMPTS; attempt++) {
      // An import that a failed attempt has completed is not repeated.
      const { mounts } = this.#session.application;
      const open = [...(command.must ?? [])].filter(
        ([mount, effect]) =>
          effect.kind !== 'replace' || [...effect.entries].some((entry) => !mounts.get(mount)?.entries.has(entry)),
      );
      const result = await this.#session.run(
        attempt === 1 ? command : { ...command, must: new Map(open), fault: undefined },
      );
      output += result.output;
      // After a down and a failed up there is nothing to stop.
      if (
        command.name === 'stop' &&
        result.output.includes('no stack') &&
        this.#session.application.running.length === 0
      )
        return output;
      // Refusing is right while the last writes cannot be saved.
      if (result.code === 0 || (result.code !== null && this.#session.areBackupsFailing)) return output;
    }
    return this.#session.fail('refused', `${command.args.join(' ')} failed ${ATTEMPTS} times`);
  }

  async #whileStopped(work: () => Promise<Result>): Promise<Result> {
    await this.#insist({ name: 'stop', args: ['compose', 'stop'], runs: false });
    const result = await work();
    await this.#session.run({ name: 'start', args: ['compose', 'start'], runs: true });
    return result;
  }

  async #copyNote(): Promise<Omit<Command, 'name'>> {
    const { project } = this.#session;
    const entry = `note-${++this.#notes}`;
    addEntries(project.dir, [entry]);
    const holder = await this.#session.holder();
    const target = holder === this.#session.task ? '/data/' : `/${this.#dockerVolume}/`;
    return {
      args: ['volume', 'cp', join(project.dir, entry), `${holder}:${target}`],
      must: on('/data', { kind: 'add', entry }),
    };
  }

  /** The project runs under another name for a while. That one starts empty, and its removal must leave this one's data alone. */
  async #renameProject(run: (command: Omit<Command, 'name'>) => Promise<Result>): Promise<Result> {
    const session = this.#session;
    const { name } = session.project;
    const renamed = ['compose', '-p', session.project.otherName];
    await this.#insist({ name: 'down', args: ['down'], runs: false });
    session.project.writeComposeFile();
    const { code, output } = await run({ args: [...renamed, 'up', '-d', '--yes'] });
    // The folder's path has the name too.
    const withoutPaths = output.replaceAll(/\S*\/\S*/g, '');
    if (code === 0 && !withoutPaths.includes(name))
      session.report('silent', `up started empty under a new name, and did not name the data of ${name}`);
    await this.#insist({ name: 'down', args: [...renamed, 'down', '-v', '--yes'] });
    return await session.run(this.up('up'));
  }

  async #backUp(run: (command: Omit<Command, 'name'>) => Promise<Result>): Promise<Result> {
    const session = this.#session;
    const { application, project } = session;
    const holder = await session.holder();
    const [state, isCertain, sent] = [application.state, this.isCertain, application.writes.sent];
    if (this.isOnHostPath) state.delete('/host');
    const result = await run({ args: ['backup', 'now', '--stack', project.name] });
    const sets = new Map([...result.output.matchAll(/^(\S+)\.0 (\w{12}),/gm)].map(([, task, id = '']) => [task, id]));
    const mainId = sets.get(holder);
    // With a restart meanwhile, it is unknown which writes the backup has.
    if (result.code === 0 && mainId !== undefined && isCertain && session.writesAtEnd === sent) {
      const mainMounts = [...state.keys()].filter((mount) => mount !== '/jobs' || sets.size === 1);
      this.savePoints.push({ ids: [...sets.values()], mainId, mainMounts, state });
    }
    return result;
  }

  async restore(kind: StepKind, { ids, mainId, mainMounts, state }: SavePoint): Promise<Omit<Command, 'name'>> {
    const session = this.#session;
    const isStack = kind === 'restore-stack';
    const what = isStack
      ? ['--stack', session.project.name, '--data-only', '--backup', ids.join()]
      : [await session.holder(), '--backup', mainId];
    const restored = [...state].filter(([mount]) => isStack || mainMounts.includes(mount));
    return {
      args: ['restore', ...what, '--yes'],
      must: new Map(restored.map(([mount, entries]) => [mount, replace(entries)])),
      // A backup from before an import lacks that volume, which then starts from the imported files.
      may: this.reverting((mount) => mount === '/host' && !state.has(mount) && !this.isOnHostPath),
    };
  }
}
