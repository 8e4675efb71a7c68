import { readdirSync, writeFileSync } from 'node:fs';
import { setPriority } from 'node:os';
import { PassThrough } from 'node:stream';
import { PendingRequests } from '#driver/pending-requests.ts';
import { OOM_SCORE } from '#model/oom-score.ts';
import type { RunProgress } from '../schemas.ts';
import { type Agent, failureOf, type FromRunner, type Job, type Serve, type ToRunner } from './protocol.ts';

// The process that does one run or one test of a target, or reads from it. It leads a process group, which includes rclone.

/** A third of a task's share: with less, a busy machine makes its requests time out. The I/O priority follows from it. */
const NICENESS = 5;

const PROGRESS_EVERY_MS = 250;

function setNiceness(niceness: number): void {
  const steps = [
    // Niceness belongs to each thread, and the agent's own is raised.
    ...readdirSync('/proc/self/task').map((thread) => () => setPriority(Number(thread), niceness)),
    () => writeFileSync('/proc/self/autogroup', String(niceness)),
    () => writeFileSync('/proc/self/oom_score_adj', String(OOM_SCORE.batch)),
  ];
  for (const step of steps)
    try {
      step();
    } catch {
      // The kernel lacks the feature, or the priority is lower already.
    }
}

const endGroup = (): void => void process.kill(-process.pid, 'SIGKILL');
const send = (message: FromRunner): void => void process.send?.(message, () => {});

const calls = new PendingRequests<void>();
const questions = new PassThrough({ objectMode: true });
let progress: RunProgress = { step: 'opening the target', bytes: 0 };
let hasAdvanced = true;

const agent: Agent = {
  call: (call) => calls.request((id) => send({ call, id })),
  advance: (fields) => {
    progress = { ...progress, ...fields };
    hasAdvanced = true;
  },
};

const serve: Serve = async (answer) => {
  for await (const { question, id } of questions) {
    send({ answer: await answer(question), id });
    agent.advance();
  }
  throw new Error('the questions have ended');
};

async function work(job: Job): Promise<void> {
  setInterval(() => {
    if (hasAdvanced) send({ progress });
    hasAdvanced = false;
  }, PROGRESS_EVERY_MS);
  try {
    const { runJob } = await import('./run.ts');
    // A test is small, and has a deadline that a busy machine must meet.
    if (job.kind !== 'test') setNiceness(NICENESS);
    send({ outcome: await runJob(job, agent, serve) });
  } catch (error) {
    send({ outcome: { kind: 'failed', error: failureOf(error) } });
  }
}

if (!process.connected) process.exit(1);
setNiceness(0);
process.on('disconnect', endGroup);
process.on('message', (message: ToRunner) => {
  if ('job' in message) return void work(message.job);
  if ('question' in message) return void questions.write(message);
  calls.resolve(message.answered);
});
