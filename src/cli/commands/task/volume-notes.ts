import type { TaskView } from '../../../services/api/schemas.ts';
import { note } from '../../../terminal/output.ts';

/** Says which volumes a task got from its image, and whether they survive the loss of its machine. */
export function noteImageVolumes(task: TaskView | undefined): void {
  if (task === undefined) return;
  const { name, imageVolumes = [], unprotected = [] } = task;
  for (const { path } of imageVolumes)
    note(
      unprotected.includes(path)
        ? `warning: the image's volume ${path} is unprotected: it survives restarts, but not the loss of its machine. To back it up: task-org backup policy ${name} --every 10s`
        : `the image's volume ${path} is kept and backed up with ${name}`,
    );
}
