import { definitionVersion } from '#core/state/definition-version.ts';
import { dataSetOf } from '#model/backups.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { TaskId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import type { TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import { planSpace } from '#services/api/space-plan.ts';
import { type Conversion, dueConversions } from '../core/conversions.ts';
import type { RunningReplication } from './running.ts';

// On the master, converts existing tasks to the default protection, one at a time and in the steps of `volume convert`. It stores
// nothing: until the last step the task runs as before, and that step is one log entry.

const RETRY_MS = 30_000;
/** After a failure that will not pass soon, such as a lack of room. */
const LATE_RETRY_MS = 600_000;

export class Converter {
  readonly #api: ApiContext;
  readonly #running: () => Promise<RunningReplication>;
  readonly #retryAt = new Map<TaskId, number>();
  #isWorking = false;

  constructor(api: ApiContext, running: () => Promise<RunningReplication>) {
    this.#api = api;
    this.#running = running;
  }

  /** Converts the next task that is due, unless one is under way. Never rejects. */
  async convertNext(): Promise<void> {
    const { driver, clock, log } = this.#api;
    if (this.#isWorking || driver.peer.leader() !== driver.peer.self) return;
    for (const [id, at] of this.#retryAt) if (at <= clock.mono()) this.#retryAt.delete(id);
    const next = dueConversions(driver.clusterView()).find(({ task }) => !this.#retryAt.has(task.id));
    if (next === undefined) return;
    this.#isWorking = true;
    try {
      await this.#convert(next);
    } catch (cause) {
      const { code, message, retryable } = toTaskOrgError(cause);
      this.#retryAt.set(next.task.id, clock.mono() + (retryable && code !== 'disk_full' ? RETRY_MS : LATE_RETRY_MS));
      log.warn({ task: next.task.spec.name, error: message }, 'a task was not converted to a replicated volume');
    } finally {
      this.#isWorking = false;
    }
  }

  async #convert({ task, spec }: Conversion): Promise<void> {
    const { backup, replication } = spec;
    if (replication === undefined) return await this.#update(task, spec);
    // The data is carried over through a backup, which also tells its size. This step restarts nothing.
    if (task.spec.backup === undefined && backup !== undefined)
      return await this.#update(task, { ...task.spec, backup });
    const slots = task.slots.flatMap(({ slot, state }) =>
      state.kind === 'assigned' ? { set: dataSetOf(spec.name, slot), node: state.node } : [],
    );
    for (const { set, node } of slots)
      await this.#api.data.backUpNow(set, node, AbortSignal.timeout(LIMITS.dataWorkMs));
    const plan = await planSpace(this.#api, [{ before: task.spec, spec }]);
    if (plan.some(({ fits }) => !fits)) throw new TaskOrgError('disk_full', 'the machines lack room for its copies');
    for (const { set, node } of slots)
      await (await this.#running()).ask(node, 'volumes.prepare', { set, policy: replication });
    // The copying may have taken hours.
    const isStillDue = dueConversions(this.#api.driver.clusterView()).some((one) => one.task.id === task.id);
    if (isStillDue) await this.#update(task, spec);
  }

  /** Refused if the task has been edited since it was read. */
  async #update(task: TaskRecord, spec: TaskSpec): Promise<void> {
    const command = { type: 'task.update', taskId: task.id, spec, basis: definitionVersion([task]) } as const;
    await commitAndApply(this.#api, `conversion of ${spec.name}`, { ...command, ...metaOf(this.#api) });
  }
}
