import type { Container } from './container.ts';
import type { ContainerListener } from './engine.ts';
import { readEntries } from './files.ts';
import { type Entries, MountModel, type Verdict } from './oracle.ts';
import type { Project } from './project.ts';
import type { Shape } from './schedule.ts';

export interface ApplicationEvents {
  log(line: string): void;
  judged(mount: string, verdict: Verdict): void;
}

export const taskOf = ({ config }: Container): string =>
  config.Env?.find((pair) => pair.startsWith('TASKORG_TASK='))?.split('=')[1] ?? '';

/** The client of a project's containers. Each is judged by what it finds at its start, and writes then and when it is stopped. */
export class Application implements ContainerListener {
  /** By the path in the container. */
  readonly mounts = new Map<string, MountModel>();
  /** The latest container that has each mount. */
  readonly containers = new Map<string, Container>();
  /** Writes that were sent, and that were acknowledged. */
  readonly writes = { sent: 0, acknowledged: 0 };
  /** Takes over the next stop signal: the container runs until `finish` is called. */
  onStopping: ((finish: () => void) => void) | undefined;
  readonly #events: ApplicationEvents;
  readonly #readOnly: string | undefined;

  constructor(project: Project, shape: Shape, events: ApplicationEvents) {
    this.#events = events;
    this.#readOnly = shape.files === 'library' ? '/files' : undefined;
    const initial = (dir: string): string[] => Object.values(readEntries(dir)).flat();
    this.mounts.set('/data', new MountModel([]));
    this.mounts.set('/files', new MountModel(initial(project.files), shape.files === 'library'));
    if (shape.hasSecondVolume) this.mounts.set('/more', new MountModel([]));
    if (shape.hasHostPath) this.mounts.set('/host', new MountModel(initial(project.hostPath)));
    if (shape.hasWorker) this.mounts.set('/jobs', new MountModel([]));
  }

  get running(): Container[] {
    return [...new Set(this.containers.values())].filter(
      ({ status, isStopping }) => status === 'running' && !isStopping,
    );
  }

  get isRunning(): boolean {
    const running = this.running;
    return [...this.mounts.keys()].every((path) => running.some((one) => one === this.containers.get(path)));
  }

  get state(): Map<string, Entries> {
    return new Map([...this.mounts].map(([path, { entries }]) => [path, entries]));
  }

  started(container: Container): void {
    this.#events.log(`${taskOf(container)} starts`);
    for (const [path, verdict] of this.observe(container)) {
      this.containers.set(path, container);
      this.#events.judged(path, verdict);
    }
    void this.write(container);
  }

  stopping(container: Container): void {
    const finish = (): void => {
      // Only a backup that is taken after the stop can have this write.
      void this.write(container);
      container.finish();
    };
    this.#events.log(`${taskOf(container)} is told to stop`);
    const { onStopping = (now) => now() } = this;
    this.onStopping = undefined;
    onStopping(finish);
  }

  observe(container: Container): [string, Verdict][] {
    return this.#mountsOf(container).map(([path, model]) => [
      path,
      model.observe(readEntries(container.directory(path))),
    ]);
  }

  async write(container: Container): Promise<void> {
    const entry = `write-${++this.writes.sent}`;
    const mounts = this.#mountsOf(container).filter(([path]) => path !== this.#readOnly);
    for (const [, model] of mounts) model.sent(entry);
    const paths = mounts.map(([path]) => path);
    if (!(await container.write(entry, paths))) return;
    for (const [, model] of mounts) model.acknowledged(entry);
    this.writes.acknowledged += 1;
    this.#events.log(`${taskOf(container)} acknowledges ${entry}`);
  }

  #mountsOf({ mounts }: Container): [string, MountModel][] {
    return [...this.mounts].filter(([path]) => mounts.some(({ Destination }) => Destination === path));
  }
}
