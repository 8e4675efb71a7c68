import type { Command } from 'commander';
import { describeHostPath } from '#services/api/host-path-text.ts';
import { loadJobWhy } from '#features/compute/jobs/cli.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import type { TaskDetail, WhyView } from '#services/api/schemas.ts';
import { clientAction, examples, formatOption } from '#terminal/command.ts';
import { Explanation } from '#terminal/explanation.ts';
import { printLastOutput } from '#terminal/log-output.ts';
import { print, time } from '#terminal/output.ts';
import { describeSlowness } from '#features/monitoring/slowness/text.ts';
import { briefState } from '#features/monitoring/status/text.ts';

/** Undefined if there is nothing of that name. A name that no job can have is invalid input to the routes of jobs. */
const ifFound = <T>(answer: Promise<T>): Promise<T | undefined> =>
  answer.catch((error: unknown) => {
    if (hasCode(error, 'not_found', 'invalid_input')) return undefined;
    throw error;
  });

/** Joins lines of the form `MACHINE: REASON` that differ only in the machine. */
function groupByReason(rejections: readonly string[]): string[] {
  const machines = new Map<string, string[]>();
  for (const line of rejections) {
    const [machine = '', rest = ''] = line.split(/(: .*)/s);
    machines.set(rest, [...(machines.get(rest) ?? []), machine]);
  }
  return [...machines].map(([rest, names]) => names.join(', ') + rest);
}

export function whyCommand(program: Command): void {
  const command = program
    .command('why <task>')
    .description("explain a task's placement, restarts, failovers and slowness, or a job's result")
    .addOption(formatOption('table (plain text), or json'));
  command.addHelpText('after', examples('task-org why web', 'task-org why web --format json'));
  clientAction(command, async (client, task: string, options: { format?: string }) => {
    const { fetchJobWhy, printJobWhy } = await loadJobWhy();
    const ofTask = client.get<WhyView>(`/v1/tasks/${encodeURIComponent(task)}/why`);
    const ofJob = fetchJobWhy(client, task);
    const [found, job] = await Promise.all([ifFound(ofTask), ifFound(ofJob)]);
    // A task is also found by a part of its id, but a job's exact name counts for more.
    if (job && found?.name !== task)
      return options.format === 'json' ? print(JSON.stringify(job)) : printJobWhy(task, job);
    const why = await ofTask.catch(async (cause: unknown) => {
      if (!hasCode(cause, 'not_found')) throw cause;
      await ofJob.catch((error: TaskOrgError) => error.kind === 'is_schedule' && Promise.reject(error));
      throw new TaskOrgError('not_found', `no task ${task}`, {
        cause,
        hint: `task-org ps -a lists them; if it was removed, task-org logs ${task} shows its output`,
      });
    });
    if (options.format === 'json') return print(JSON.stringify(why));
    const isOfJob = job?.taskIds.includes(why.id) === true;
    const out = new Explanation();
    if (job && isOfJob) printJobWhy(task, job, out);
    const view = await ifFound(client.get<TaskDetail>(`/v1/tasks/${why.id}`));
    const now = view && briefState(view) === 'frozen' ? 'frozen: it resumes when the master renews its lease' : why.now;
    if (!(out.isBrief && isOfJob && job?.now === why.now))
      out.headline(`${isOfJob ? 'task ' : ''}${why.name}`, now, view?.node);
    if (why.noMajority) out.detail('', why.noMajority);
    for (const r of out.isBrief ? groupByReason(why.rejections) : why.rejections) out.detail('  - ', r);
    for (const line of why.faults ?? []) out.detail('fault of ', line);
    for (const line of why.shareProblems ?? []) out.detail('fault of ', line);
    for (const { target, share } of why.shares ?? []) out.detail('shared storage: ', `${target} is on ${share}`);
    if (why.backup) out.detail('backup: ', why.backup);
    for (const one of why.hostPathBackups ?? []) out.detail('host path: ', describeHostPath(why.name, one));
    for (const line of why.replication ?? []) out.detail('', line);
    for (const line of why.git ?? []) out.detail('git: ', line);
    if (why.slowness) for (const line of describeSlowness(why.slowness, (view?.slots.length ?? 1) > 1)) print(line);
    for (const d of why.decisions) {
      // The reason of an acceptance says all that its entry would.
      if (out.isBrief && d.what === 'accepted') {
        out.entry(`${time(d.at)}  ${d.reason}`);
        continue;
      }
      const where = `${d.node ? ` ${d.what === 'assigned' ? 'to' : 'on'} ${d.node}` : ''}${d.generation ? `, generation ${d.generation}` : ''}`;
      const slot = ` (${d.slot < 0 ? 'whole task' : `slot ${d.slot}`})`;
      if (out.isBrief) out.entry(`${time(d.at)}  ${d.what}${where}${view?.slots.length === 1 ? '' : slot}, by ${d.by}`);
      else out.entry(`${time(d.at)}  #${d.index}  ${d.what}${where}${slot}, by ${d.by}`);
      if (d.reason) out.detail('    ', d.reason);
      for (const e of d.evidence) out.detail('    - ', e);
    }
    if (why.lastOutput && !isOfJob) printLastOutput(`slot ${why.lastOutput.slot}`, why.lastOutput);
  });
}
