import { shortList } from '#model/short-list.ts';
import type { ProblemFields } from '#services/api/feature-views.ts';
import type { TaskView } from '#services/api/schemas.ts';
import type { Problem } from './problem.ts';

export const deploymentProblems = ({ failedDeployments = [] }: ProblemFields, all: readonly TaskView[]): Problem[] =>
  failedDeployments.map(({ stack, revision, tasks }) => {
    const reason = all.find(({ name }) => name === tasks[0])?.update?.message;
    return {
      kind: 'update',
      name: stack,
      problem: `the deployment of revision ${revision} failed, and ${shortList(tasks, 3)} went back to the earlier version${reason ? ` (${reason})` : ''}`,
      next: `deploy corrected files, or go back to a point of task-org history ${stack}`,
    };
  });
