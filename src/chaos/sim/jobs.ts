import { formatReplicaId } from '../../core/reconcile/replica-id.ts';
import type { DesiredReplica } from '../../core/reconcile/types.ts';
import type { CommandDescriptor } from '../../core/state/descriptors.ts';
import { configureScheduler, createJobViewer, jobs, shortage, submitJob, tasksOn } from '../../features/jobs/core.ts';
import { parseJobDocument } from '../../features/jobs/document.ts';
import { isFinished, type Strategy } from '../../features/jobs/model.ts';
import type { JobView } from '../../features/jobs/schemas.ts';
import { wallMs } from '../../model/ids.ts';
import type { Rng } from '../../model/random.ts';
import type { StageJobs } from '../scenario/types.ts';
import { InvariantViolation } from './invariant-violation.ts';
import type { Machine } from './machine.ts';
import type { World } from './world.ts';

const RETRY_MS = 1000;

/** Batch jobs in the simulator: a client that retries, `sleep` commands that end, and the invariants of jobs. */
export class SimJobs implements StageJobs {
  readonly #world: World;
  readonly #rng: Rng;
  /** The first result that any peer showed. */
  readonly #results = new Map<string, string>();
  /** Tasks that ran to their end. */
  readonly #completed = new Set<string>();

  constructor(world: World) {
    this.#world = world;
    this.#rng = world.rngFor('jobs');
    world.observers.add({
      onReplicaRuns: (machine, replica) => this.#run(machine, replica),
      onNotice: (machine, notice) => {
        if (notice.type !== 'records-changed' || notice.keys === 'all') return;
        for (const key of notice.keys) if (key.startsWith('job/')) this.#checkResult(machine, key.slice(4));
      },
    });
  }

  /** Proposes through random machines until one answers. */
  propose<T>(command: CommandDescriptor<T>, body: T): void {
    let isAnswered = false;
    const machine = this.#rng.pick(this.#world.machines.filter((one) => one.up));
    if (machine)
      this.#world.propose(machine, { type: 'feature', name: command.name, body }, (answer) => {
        isAnswered = answer.ok && answer.result.ok;
      });
    this.#world.after(RETRY_MS, () => isAnswered || this.propose(command, body));
  }

  async setStrategy(strategy: Strategy): Promise<void> {
    this.propose(configureScheduler, { strategy });
  }

  async submit(document: { readonly name: string }): Promise<void> {
    const parsed = parseJobDocument(document, '');
    if (!parsed.ok) throw new Error(parsed.issues.map(({ path, message }) => `${path}: ${message}`).join('; '));
    this.propose(submitJob, { spec: parsed.spec, requestId: document.name });
  }

  async list(): Promise<JobView[]> {
    const leader = this.#world.leader();
    const peer = leader?.peer;
    if (!peer) return [];
    const view = createJobViewer(
      { ...peer.clusterView(leader.now(), wallMs(this.#world.wallNow())), isAlive: (id) => this.#world.machine(id).up },
      this.#world.wallNow(),
    );
    return Array.from(jobs.all(peer.state()).values(), view);
  }

  #run(machine: Machine, replica: DesiredReplica): void {
    const { taskId, spec } = replica;
    if (spec.job === undefined || spec.command[0] !== 'sleep') return;
    const assigned = machine.peer ? tasksOn(machine.peer.state(), machine.id) : [];
    const others = assigned.filter(({ id }) => id !== taskId).map((task) => task.spec);
    const lack = others.length < assigned.length && shortage(this.#world.hostFacts(machine).resources, others, spec);
    if (lack)
      throw new InvariantViolation('nothing is promised twice', `${machine.id} starts ${spec.name} but ${lack}`);
    const replicaId = formatReplicaId(replica);
    const running = machine.engine.replicas.get(replicaId);
    this.#world.after(Number(spec.command[1]) * 1000, () => {
      if (running === undefined || machine.engine.replicas.get(replicaId) !== running) return;
      machine.engine.replicaGone(running);
      this.#completed.add(taskId);
      machine.post({ type: 'runtime', event: { type: 'exited', replicaId, exitCode: 0, error: '' } });
    });
  }

  #checkResult({ peer, id }: Machine, name: string): void {
    const job = peer && jobs.get(peer.state(), name);
    if (!job || !isFinished(job)) return;
    const result = `${job.state} in attempt ${job.attempt} at ${job.finishedAt}`;
    const first = this.#results.get(name) ?? result;
    this.#results.set(name, first);
    if (result !== first)
      throw new InvariantViolation('a job has one result', `${name}: ${first}, but on ${id} ${result}`);
    if (job.runs.some((run) => run.state === 'succeeded' && !this.#completed.has(run.id)))
      throw new InvariantViolation('a task that succeeded has run', name);
  }
}
