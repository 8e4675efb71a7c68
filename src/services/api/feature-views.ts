import type { PlannedRoom } from '#core/space/give-way.ts';
import type { Rejection } from '#core/scheduling/types.ts';
import type { Dependency } from '#model/dependencies.ts';
import type { NodeId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { SlotView, TaskList, TaskView, WhyView } from './schemas.ts';
import type { DataSetId } from '#model/backups.ts';
import type { VolumeView } from './schemas-data.ts';

type Rejections = readonly Pick<Rejection, 'filter'>[];
type SlotFields = Partial<SlotView>;
export type TaskFields = (task: TaskRecord) => Partial<TaskView>;
export type ProblemFields = Partial<Omit<TaskList, 'items'>>;

/** What a feature adds to the common views. Each field must be in the view's schema, or it is not sent. */
export interface ViewHook<Report = unknown> {
  /** Asks other machines for what the records lack. `task`: no other will be shown. `isFresh`: wait rather than use a cache. */
  ask?(task?: TaskRecord, isFresh?: boolean): Promise<Report>;
  /** Of a slot and of its volume. Without `report`, from the records alone. */
  slotFields?(task: TaskRecord, slot: number, report?: Report): SlotFields;
  /** Of a data set. `task` is undefined if it has none. */
  volumeFields?(set: DataSetId, task: TaskRecord | undefined): Partial<VolumeView>;
  /** Called once for each answer, so that its tasks can share work. A quick answer is polled, and has no costly estimates. */
  taskFields?(isQuick?: boolean): TaskFields | undefined;
  /** `rejections`: of the master's last attempt to place the task. */
  whyFields?(task: TaskRecord, rejections: Rejections, report?: Report): Partial<WhyView>;
  /** The fields of `why` that have to be measured first. It may ask other machines. */
  measureWhy?(task: TaskRecord): Promise<Partial<WhyView>>;
  /** Of the task list, the cluster's status and the page's updates. */
  problemFields?(): ProblemFields;
  /** The servers that the feature needs when a machine fails. */
  dependencies?(): Dependency[];
  /** About a spec that is submitted. `others`: the specs that are deployed with it. */
  warnings?(spec: TaskSpec, others: readonly TaskSpec[]): string[];
  /** About tasks that are created together. It may ask other machines. */
  creationWarnings?(specs: readonly TaskSpec[]): Promise<string[]>;
  /** The machine where a task's stack was deployed, or will count as deployed if this peer takes the task in. */
  originOf?(spec: TaskSpec): NodeId | undefined;
  /** About a data set that has just been restored. */
  dataWarnings?(set: DataSetId): string[];
  /** It asks that machine. */
  plannedRoom?(node: NodeId): Promise<PlannedRoom | undefined>;
  /** Prometheus text. */
  metrics?(): Promise<string>;
}

const merged = <T extends object>(parts: readonly (T | undefined)[]): T => Object.assign({}, ...parts);

/** The hooks of all features together, in the order of their services. */
export class FeatureViews {
  readonly #hooks: readonly ViewHook[];
  readonly #reports: readonly unknown[];

  constructor(hooks: readonly ViewHook[] = [], reports: readonly unknown[] = []) {
    this.#hooks = hooks;
    this.#reports = reports;
  }

  /** The same views, with what other machines report now. */
  async ask(task?: TaskRecord, isFresh = false): Promise<FeatureViews> {
    return new FeatureViews(this.#hooks, await Promise.all(this.#hooks.map((hook) => hook.ask?.(task, isFresh))));
  }

  slotFields(task: TaskRecord, slot: number): SlotFields {
    return merged(this.#hooks.map((hook, i) => hook.slotFields?.(task, slot, this.#reports[i])));
  }

  volumeFields(set: DataSetId, task: TaskRecord | undefined): Partial<VolumeView> {
    return merged(this.#hooks.map((hook) => hook.volumeFields?.(set, task)));
  }

  taskFields(isQuick = false): TaskFields {
    const all = this.#hooks.map((hook) => hook.taskFields?.(isQuick));
    return (task) => merged(all.map((fieldsOf) => fieldsOf?.(task)));
  }

  whyFields(task: TaskRecord, rejections: Rejections): Partial<WhyView> {
    return merged(this.#hooks.map((hook, i) => hook.whyFields?.(task, rejections, this.#reports[i])));
  }

  async measureWhy(task: TaskRecord): Promise<Partial<WhyView>> {
    return merged(await Promise.all(this.#hooks.map((hook) => hook.measureWhy?.(task))));
  }

  problemFields(): ProblemFields {
    return merged(this.#hooks.map((hook) => hook.problemFields?.()));
  }

  dependencies(): Dependency[] {
    return this.#hooks.flatMap((hook) => hook.dependencies?.() ?? []);
  }

  warnings(spec: TaskSpec, others: readonly TaskSpec[] = []): string[] {
    return this.#hooks.flatMap((hook) => hook.warnings?.(spec, others) ?? []);
  }

  async creationWarnings(specs: readonly TaskSpec[]): Promise<string[]> {
    return (await Promise.all(this.#hooks.map((hook) => hook.creationWarnings?.(specs) ?? []))).flat();
  }

  originOf(spec: TaskSpec): NodeId | undefined {
    return this.#hooks.find((hook) => hook.originOf)?.originOf?.(spec);
  }

  dataWarnings(set: DataSetId): string[] {
    return this.#hooks.flatMap((hook) => hook.dataWarnings?.(set) ?? []);
  }

  async plannedRoom(node: NodeId): Promise<PlannedRoom | undefined> {
    return await this.#hooks.find((hook) => hook.plannedRoom)?.plannedRoom?.(node);
  }

  async metrics(): Promise<string> {
    return (await Promise.all(this.#hooks.map((hook) => hook.metrics?.() ?? ''))).join('');
  }
}
