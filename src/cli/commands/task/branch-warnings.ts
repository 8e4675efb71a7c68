import type { TaskView } from '../../../services/api/schemas.ts';
import { note } from '../../../terminal/output.ts';

const MAX_WARNINGS = 10;

export function warnOfBranches(tasks: readonly TaskView[]): void {
  const branched = tasks.filter(({ data }) => data !== null && data.branches > 0);
  for (const { name, data } of branched.slice(0, MAX_WARNINGS)) {
    const branches = data?.branches === 1 ? 'a branch' : `${data?.branches} branches`;
    note(`warning: writes of ${name} were set aside as ${branches}; see task-org volume branches ${name}`);
  }
  if (branched.length > MAX_WARNINGS)
    note(`warning: ${branched.length} tasks have branches; see task-org volume branches`);
}
